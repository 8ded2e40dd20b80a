"""Renders the Helm chart against a mock API server on loopback, so that its `lookup` calls find what a test has put there.

Each call is revision 1. kubernetes.py has a real API server, for what depends on earlier revisions or on controllers.
"""

import http.server
import json
import os
import pathlib
import re
import subprocess
import threading
from typing import Any

import yaml

CHART = pathlib.Path(__file__).resolve().parents[3] / "deploy/helm"
RELEASE, NAMESPACE = "cache", "shop"
KINDS = {
    "v1": ["PersistentVolumeClaim", "Pod", "Service", "ServiceAccount"],
    "apps/v1": ["Deployment", "StatefulSet"],
    "batch/v1": ["CronJob", "Job"],
    "policy/v1": ["PodDisruptionBudget"],
}

Object = dict[str, Any]


class Refused(Exception):
    """Helm has failed with this text."""


def container_of(workload: Object) -> Object:
    [container] = workload["spec"]["template"]["spec"]["containers"]
    return container


def variables_of_pod(container: Object, index: int) -> dict[str, str]:
    """The variables as the kubelet would set them."""
    fields = {"metadata.name": f"{RELEASE}-{index}", "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
    found: dict[str, str] = {}
    for variable in container["env"]:
        if "valueFrom" not in variable:  # an API server leaves an empty value out
            found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], variable.get("value", ""))
        else:
            found[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
    return found


def discovery() -> dict[str, Object]:
    """The pages that tell a client which kinds there are."""
    pages: dict[str, Object] = {"/version": {"major": "1", "minor": "30", "gitVersion": "v1.30.0"}, "/api": {"versions": ["v1"]}, "/apis": {"groups": []}}
    for version, kinds in KINDS.items():
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
        pages["/api/v1" if version == "v1" else f"/apis/{version}"] = {"groupVersion": version, "resources": resources}
        if version != "v1":
            pages["/apis"]["groups"].append({"name": version.split("/")[0], "versions": [{"groupVersion": version, "version": "v1"}]})
    return pages


class Handler(http.server.BaseHTTPRequestHandler):
    server: Helm

    def do_GET(self) -> None:
        page = self.server.pages.get(self.path.partition("?")[0])
        self.send_response(200 if page else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(page or {}).encode())

    def log_message(self, *_: object) -> None:
        """Requests aren't logged."""


class Helm(http.server.ThreadingHTTPServer):
    """Helm and its API server, which runs until the script ends."""

    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder, self.chart, self.pages, self.is_upgrade = folder, CHART, discovery(), True
        config = {
            "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}],
            "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
            "current-context": "mock",
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def install(self, workload: Object, containers: dict[int, Object]) -> None:
        """Shows a StatefulSet to later calls, and the status of the container in each of its pods."""
        self.pages = discovery()
        self.show("StatefulSet", {RELEASE: workload})
        self.show("Service", {RELEASE: {}})
        self.show_claims(workload, *containers)
        template = workload["spec"]["template"]
        statuses = {f"{RELEASE}-{index}": {"containerStatuses": [{"name": "quorate", **status}]} for index, status in containers.items()}
        self.show("Pod", {name: template | {"status": status} for name, status in statuses.items()})

    def show_claims(self, workload: Object, *pods: int) -> None:
        [claim] = workload["spec"]["volumeClaimTemplates"]
        self.show("PersistentVolumeClaim", {f"data-{RELEASE}-{index}": claim for index in pods})

    def show(self, kind: str, objects: dict[str, Object]) -> None:
        """Replaces all objects of a kind with these, by their names."""
        [version] = [version for version, kinds in KINDS.items() if kind in kinds]
        path = f"/{'api' if version == 'v1' else 'apis'}/{version}/namespaces/{NAMESPACE}/{kind.lower()}s"
        self.pages = {known: page for known, page in self.pages.items() if not known.startswith(f"{path}/")}
        self.pages[path] = {"apiVersion": version, "kind": f"{kind}List", "items": []}
        for name, one in objects.items():
            self.pages[f"{path}/{name}"] = one | {"apiVersion": version, "kind": kind, "metadata": one.get("metadata", {}) | {"name": name}}
            self.pages[path]["items"].append(self.pages[f"{path}/{name}"])

    def render(self, **values: object) -> dict[str, Object]:
        """The last resource of each kind. Raises Refused."""
        return {one["kind"]: one for one in self.resources(**values)}

    def resources(self, **values: object) -> list[Object]:
        command = ["helm", "template", RELEASE, str(self.chart), "--namespace", NAMESPACE, "--values", "-", "--kube-version", "1.30"]
        command += ["--dry-run=server", f"--is-upgrade={self.is_upgrade}", "--disable-openapi-validation"]
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "KUBECONFIG": str(self.folder / "kubeconfig")}
        given = json.dumps({"image": "example.com/quorate:1", **values})
        ran = subprocess.run(command, input=given, env=variables, capture_output=True, text=True, check=False, timeout=60)
        if ran.returncode != 0:
            raise Refused(ran.stderr)
        return [one for one in yaml.safe_load_all(ran.stdout) if one]
