"""Runs the containers of the Helm chart as processes on loopback, as a kubelet would run them in pods."""

import os
import pathlib
import re
import shutil
import signal
import subprocess
from typing import Self

from support.helm import RELEASE, Object, variables_of_pod
from support.ports import free_port
from support.wait import wait_until

PASSWORD = "sesame"
PODS_MAX = 7
# In place of a pod's number, for the pod of a Job.
JOB = 0
# The kubelet keeps so much of the log as a termination message.
MESSAGE_BYTES = 2048


class Pods:
    def __init__(self, folder: pathlib.Path) -> None:
        self.folder, self.secrets = folder, folder / "secrets"
        self.binary = os.path.abspath(os.environ["QUORATE_BIN"])
        self.ports = {pod: free_port((0, 100, 200)) for pod in range(1, PODS_MAX + 1)}
        self.containers: dict[int, Object] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.secrets.mkdir()
        (folder / "tmp").mkdir()
        (self.secrets / "password").write_text(PASSWORD)
        (self.secrets / "cluster.secret").write_text(os.urandom(32).hex())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for pod in sorted(self.containers) if failure else ():
            print(f"pod {pod}:", *self.log(pod).read_text(errors="replace").splitlines()[-12:], sep="\n  ", flush=True)
        for pod in list(self.processes):
            self.stop(pod, signal.SIGKILL)

    def local(self, text: str, pod: int) -> str:
        """Maps names, ports and paths to this machine. Short and full names stay different, and lead to the same node."""

        def peer(match: re.Match[str]) -> str:
            return f"{'127.0.0.1' if match[2] else 'localhost'}:{self.ports[int(match[1])] + 100}"

        text = re.sub(rf"{RELEASE}-(\d+)\.{RELEASE}-nodes([\w.]*):7101", peer, text)
        text = text.replace(f"{RELEASE}:6379", f"127.0.0.1:{self.ports[min(self.processes, default=1)]}")
        return re.sub("^/var", str(self.volume(pod)), text).replace("/run/secrets/quorate", str(self.secrets))

    def variables(self, pod: int, container: Object) -> dict[str, str]:
        found = {name: self.local(value, pod) for name, value in variables_of_pod(container, pod).items()}
        # The root file system is read-only.
        has_tmp = any(mount["mountPath"] == "/tmp" and not mount.get("readOnly") for mount in container["volumeMounts"])
        found["TMPDIR"] = str(self.folder / ("tmp" if has_tmp else "read-only"))
        return found if pod == JOB else found | {"QUORATE_BASE_PORT": str(self.ports[pod])}

    def volume(self, pod: int) -> pathlib.Path:
        return self.folder / f"volume-{pod}"

    def log(self, pod: int) -> pathlib.Path:
        return self.folder / f"pod-{pod}.log"

    def start(self, pod: int, container: Object) -> None:
        self.containers[pod] = container
        (self.volume(pod) / "lib/quorate").mkdir(parents=True, exist_ok=True)
        with self.log(pod).open("wb") as log:
            command = [self.binary, *container["args"]]
            self.processes[pod] = subprocess.Popen(command, env=self.variables(pod, container), cwd=self.volume(pod), stdout=log, stderr=log)

    def stop(self, pod: int, how: signal.Signals) -> None:
        self.processes[pod].send_signal(how)
        self.processes[pod].wait(40)
        del self.processes[pod]

    def empty(self, pod: int) -> None:
        shutil.rmtree(self.volume(pod))

    def run(self, pod: int, words: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs `quorate` in a pod, as `kubectl exec -i` does. Each character of its input and output is a byte."""
        command = [self.binary, *(self.local(word, pod) for word in words)]
        variables = self.variables(pod, self.containers[pod])
        ran = subprocess.run(command, env=variables, input=stdin.encode("latin-1"), capture_output=True, check=False, timeout=60)
        return subprocess.CompletedProcess(command, ran.returncode, ran.stdout.decode("latin-1"), ran.stderr.decode())

    def claim(self, name: str) -> pathlib.Path:
        number = name.removeprefix(f"data-{RELEASE}-")
        return self.volume(int(number)) / "lib/quorate" if number.isdigit() else self.folder / f"claim-{name}"

    def run_job(self, pod: Object, secrets: dict[str, dict[str, str]] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a Job's pod. Below /var, it has only the claims that it mounts."""
        [container] = pod["spec"]["containers"]
        claims = {one["name"]: claim["claimName"] for one in pod["spec"]["volumes"] if (claim := one.get("persistentVolumeClaim"))}
        if self.volume(JOB).exists():
            shutil.rmtree(self.volume(JOB))
        for mount in container["volumeMounts"]:
            if mount["name"] in claims:
                link, folder = pathlib.Path(self.local(mount["mountPath"], JOB)), self.claim(claims[mount["name"]])
                folder.mkdir(parents=True, exist_ok=True)
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(folder)
        variables = self.variables(JOB, container)
        for source in container.get("envFrom", ()):
            variables = (secrets or {})[source["secretRef"]["name"]] | variables
        command = [self.binary, *(self.local(word, JOB) for word in container["args"])]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=60)

    def passes(self, pod: int, probe: str) -> bool:
        assert self.processes[pod].poll() is None, f"pod {pod} has exited"
        program, *words = self.containers[pod][probe]["exec"]["command"]
        assert program == "quorate", "the image has no other program"
        return self.run(pod, words).returncode == 0

    def wait_ready(self, *started: int) -> None:
        """Waits for the probes of pods that have just started, and then until the disruption budget would let a pod go."""
        wait_until(f"pods {started} have started", lambda: all(self.passes(pod, "startupProbe") for pod in started))
        assert all(self.passes(pod, "livenessProbe") for pod in started), f"one of the pods {started} has started, but isn't live"
        wait_until("all pods are ready", lambda: all(self.passes(pod, "readinessProbe") for pod in reversed(self.processes)))

    def status(self, pod: int) -> Object:
        """The container's status, as the API server would have it."""
        code = self.processes[pod].poll()
        if code is None:
            return {"ready": self.passes(pod, "readinessProbe"), "state": {"running": {}}}
        has_message = code != 0 and self.containers[pod].get("terminationMessagePolicy") == "FallbackToLogsOnError"
        message = self.log(pod).read_text(errors="replace")[-MESSAGE_BYTES:] if has_message else ""
        return {"ready": False, "state": {"terminated": {"exitCode": code, "message": message}}}
