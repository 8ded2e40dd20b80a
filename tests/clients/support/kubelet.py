"""Stands in for the kubelet and the provisioner of volumes: runs the pods that the controllers create as processes, and reports on them."""

import base64
import contextlib
import shutil
import signal
import threading

from support.helm import Object
from support.kubernetes import CORE, ControlPlane, Gone
from support.pods import Pods

LOOK_EVERY_SECONDS = 0.2


class Kubelet:
    def __init__(self, plane: ControlPlane, pods: Pods) -> None:
        self.plane, self.pods = plane, pods
        # The numbers of the pods whose machine is down.
        self.down: set[int] = set()
        # What each pod of a Job has printed, in the order in which they ran.
        self.ran: list[tuple[str, str]] = []
        self.uids: dict[int, str] = {}
        self.claims: dict[str, str] = {}
        self.done = threading.Event()

    def run(self) -> None:
        while not self.done.wait(LOOK_EVERY_SECONDS):
            with contextlib.suppress(Gone):
                self.look()

    def look(self) -> None:
        """Pods have no machine, so the API server deletes them at once. Their processes stop before anything else starts."""
        found = self.plane.objects(f"{CORE}/pods").values()
        found = [pod for pod in found if "deletionTimestamp" not in pod["metadata"]]
        uids = {pod["metadata"]["uid"] for pod in found}
        for number in [number for number in self.pods.processes if self.uids[number] not in uids or number in self.down]:
            self.pods.stop(number, signal.SIGKILL if number in self.down else signal.SIGTERM)
        self.provision()
        for pod in found:
            labels = pod["metadata"]["labels"]
            if "apps.kubernetes.io/pod-index" in labels:
                self.run_node(int(labels["apps.kubernetes.io/pod-index"]), pod)
            elif "job-name" in labels and pod["status"]["phase"] == "Pending":
                self.run_job(labels["job-name"], pod)

    def provision(self) -> None:
        found = self.plane.objects(f"{CORE}/persistentvolumeclaims")
        claims = {name: claim["metadata"]["uid"] for name, claim in found.items()}
        for name, _ in self.claims.items() - claims.items():
            if self.pods.claim(name).exists():
                shutil.rmtree(self.pods.claim(name))
        self.claims = claims
        for claim in found.values():
            if claim["status"]["phase"] != "Bound":
                self.report("persistentvolumeclaims", claim, {"phase": "Bound", "capacity": claim["spec"]["resources"]["requests"]})

    def run_node(self, number: int, pod: Object) -> None:
        [container] = pod["spec"]["containers"]
        if number not in self.pods.processes and number not in self.down:
            self.pods.start(number, container)
            self.uids[number] = pod["metadata"]["uid"]
        was_ready = any(status["ready"] for status in pod["status"].get("containerStatuses", ()))
        if number in self.down:
            status = {"ready": False}
        elif was_ready and not self.down and self.pods.processes[number].poll() is None:
            status = {"ready": True}  # so the probes of a cluster at rest take no time
        else:
            status = self.pods.status(number)
        if status["ready"] != was_ready or pod["status"]["phase"] == "Pending":
            statuses = [{"name": container["name"], "image": container["image"], **status}]
            conditions = [{"type": "Ready", "status": str(status["ready"])}]
            self.report("pods", pod, {"phase": "Running", "conditions": conditions, "containerStatuses": statuses})

    def run_job(self, job: str, pod: Object) -> None:
        secrets = {
            name: {key: base64.b64decode(value).decode(errors="replace") for key, value in secret["data"].items()}
            for name, secret in self.plane.objects(f"{CORE}/secrets").items()
        }
        ran = self.pods.run_job(pod, secrets)
        self.ran.append((job, ran.stdout + ran.stderr))
        self.report("pods", pod, {"phase": "Failed" if ran.returncode else "Succeeded"})

    def report(self, kind: str, one: Object, status: Object) -> None:
        """Raises Gone if the object has changed since it was read. A Job's pod doesn't, or it would run twice."""
        read = {} if "job-name" in one["metadata"].get("labels", {}) else {"resourceVersion": one["metadata"]["resourceVersion"]}
        self.plane.request("PATCH", f"{CORE}/{kind}/{one['metadata']['name']}/status", {"metadata": read, "status": status})
