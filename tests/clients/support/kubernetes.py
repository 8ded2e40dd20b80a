"""A real Kubernetes control plane on loopback: etcd, the API server and the controllers of workloads. It has no machines."""

import contextlib
import http.client
import json
import os
import pathlib
import shutil
import ssl
import subprocess

from support.helm import NAMESPACE, Object
from support.ports import free_port
from support.wait import TIMEOUT_SECONDS, wait_until

PROGRAMS = ("etcd", "helm", "kube-apiserver", "kube-controller-manager", "kubectl", "openssl")
CONTROLLERS = "deployment,garbagecollector,job,pvc-protection,replicaset,serviceaccount,statefulset"
CORE, APPS, BATCH = (f"{group}/namespaces/{NAMESPACE}" for group in ("/api/v1", "/apis/apps/v1", "/apis/batch/v1"))


class Gone(Exception):
    """The object was deleted or replaced since it was read."""


class ControlPlane:
    """Runs until `stack` is closed. Its namespace enforces the restricted Pod Security Standard, and its volumes can be enlarged."""

    def __init__(self, folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
        missing = [program for program in PROGRAMS if not shutil.which(program)]
        assert not missing, f"this test needs {missing}: conda-forge has etcd, kubernetes-client, kubernetes-helm and kubernetes-server"
        self.folder, self.stack, self.port, self.token = folder, stack, free_port(), os.urandom(16).hex()
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.write_credentials()
        self.tls = ssl.create_default_context(cafile=folder / "server.crt")
        self.start_servers()
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        default = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        disks = {"metadata": default, "provisioner": "example.com/disks", "allowVolumeExpansion": True}
        self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", disks)
        wait_until("the controllers run", lambda: self.are_alive() and self.objects(f"{CORE}/serviceaccounts"))

    def write_credentials(self) -> None:
        certificate = "openssl req -x509 -newkey rsa:2048 -nodes -keyout server.key -out server.crt -subj /CN=test"
        subprocess.run([*certificate.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=self.folder, capture_output=True, check=True)
        (self.folder / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.folder / "server.crt")}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").touch(0o600)
        (self.folder / "kubeconfig").write_text(json.dumps(config))

    def start_servers(self) -> None:
        etcd, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.start(
            f"etcd --data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peers} "
            f"--initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"
        )
        self.start(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={self.port} "
            "--endpoint-reconciler-type=none --tls-cert-file=server.crt --tls-private-key-file=server.key --token-auth-file=tokens "
            "--service-account-key-file=server.key --service-account-signing-key-file=server.key "
            "--service-account-issuer=https://127.0.0.1 --service-cluster-ip-range=10.96.0.0/24"
        )

        def is_ready() -> bool:
            with contextlib.suppress(ConnectionError):
                return self.are_alive() and self.send("GET", "/readyz")[0] == 200
            return False

        wait_until("the API server is ready", is_ready)
        self.start(f"kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --controllers={CONTROLLERS}")

    def start(self, line: str) -> None:
        words = line.split()
        with (self.folder / f"{words[0]}.log").open("wb") as log:
            process = self.stack.enter_context(subprocess.Popen(words, cwd=self.folder, env=self.variables, stdout=log, stderr=log))
        self.stack.callback(process.kill)
        self.processes[words[0]] = process

    def are_alive(self) -> bool:
        for name, process in self.processes.items():
            assert process.poll() is None, f"{name} has exited: {(self.folder / f'{name}.log').read_text()[-2000:]}"
        return True

    def send(self, method: str, path: str, body: Object | None = None) -> tuple[int, bytes]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        status, text = self.send(method, path, body)
        if method == "PATCH" and status in (404, 409):
            raise Gone(path)
        assert status < 300, (method, path, status, text)
        return json.loads(text)

    def objects(self, path: str) -> dict[str, Object]:
        return {one["metadata"]["name"]: one for one in self.request("GET", path)["items"]}

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs an operator's `helm` and `kubectl` commands."""
        command = ["bash", "-c", line]
        return subprocess.run(command, env=self.variables, capture_output=True, text=True, check=False, timeout=2 * TIMEOUT_SECONDS)
