"""`rclone serve s3` and MinIO on loopback, and a relay that can act in the middle of a transfer."""

import contextlib
import http.client
import pathlib
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable

from support.ports import free_port
from support.wait import wait_until

KEY, SECRET = "test-key", "test-secret"


class Server:
    """Serves each folder in `root` as a bucket."""

    def __init__(self, root: pathlib.Path, *options: str) -> None:
        rclone = shutil.which("rclone")
        assert rclone, "this test needs rclone, which conda-forge has"
        self.port, self.root = free_port(), root
        self.command = [rclone, "serve", "s3", str(root), "--addr", f"127.0.0.1:{self.port}", "--auth-key", f"{KEY},{SECRET}", *options]
        self.start()

    def start(self) -> None:
        log = self.root.parent / "rclone.log"
        with log.open("ab") as output:
            self.process = subprocess.Popen(self.command, env={"HOME": str(self.root.parent)}, stdout=output, stderr=output)

        def listens() -> bool:
            assert self.process.poll() is None, log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_until("rclone listens", listens)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        """Also makes it notice files that were changed on its disk."""
        self.kill()
        self.start()


class Minio:
    """Has one bucket, `bucket`."""

    def __init__(self, root: pathlib.Path) -> None:
        minio = shutil.which("minio")
        assert minio, "this test needs MinIO, which conda-forge has as minio-server"
        self.port, self.root, log = free_port(), root, root.parent / "minio.log"
        (root / "bucket").mkdir(parents=True)
        env = {"HOME": str(root.parent), "MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        with log.open("ab") as output:
            self.process = subprocess.Popen([minio, "server", "--address", f"127.0.0.1:{self.port}", root], env=env, stdout=output, stderr=output)

        def is_ready() -> bool:
            assert self.process.poll() is None, log.read_text()
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as probe, contextlib.suppress(ConnectionError):
                probe.request("GET", "/minio/health/cluster")
                return probe.getresponse().status == 200
            return False

        try:
            wait_until("MinIO is ready", is_ready)
        except AssertionError:
            self.kill()
            raise

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Relay:
    def __init__(self, target: int) -> None:
        self.target, self.port = target, free_port()
        self.listener = socket.create_server(("127.0.0.1", self.port))
        self.lock, self.left = threading.Lock(), 0
        self.action: Callable[[], object] | None = None
        self.deletes: list[bytes] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def after(self, count: int, action: Callable[[], object]) -> None:
        """Calls `action` once `count` more bytes have passed, and cuts that connection."""
        with self.lock:
            self.left, self.action = count, action

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            back = threading.Thread(target=self.copy, args=[server, client], daemon=True)
            back.start()
            self.copy(client, server)
            back.join()

    def copy(self, source: socket.socket, to: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and self.passes(data):
                to.sendall(data)
        for side in source, to:
            with contextlib.suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)

    def passes(self, data: bytes) -> bool:
        with self.lock:
            if data.startswith(b"DELETE /"):
                self.deletes.append(data)
            self.left -= len(data)
            if self.action is None or self.left > 0:
                return True
            action, self.action = self.action, None
            action()
            return False
