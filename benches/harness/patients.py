"""Quorate and etcd behind one interface, on the network of `network.py`."""

import abc
import base64
import contextlib
import http.client
import json
import os
import pathlib
import socket
import statistics
import subprocess
from collections.abc import Callable, Iterator

from benches.harness.cluster import READS, SHARDS_COMMON, config
from benches.harness.network import NODES, host, inside

CLIENT, PEER, ADMIN = 7001, 7101, 7201
# Of a request, and as in Kubernetes, of a probe.
TIMEOUT = 1.0
FAILURES = (OSError, http.client.HTTPException)
# Takes the words of a Redis command. Raises one of FAILURES unless it succeeds.
Call = Callable[[list[str]], bytes]


def fetch(connection: http.client.HTTPConnection, route: str, body: object = None) -> bytes:
    connection.request("GET" if body is None else "POST", route, None if body is None else json.dumps(body).encode())
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise http.client.HTTPException(text.decode())
    return text


def complaint(address: str, port: int, route: str) -> str | None:
    """Return why a probe fails, or None if it passes."""
    try:
        with contextlib.closing(http.client.HTTPConnection(address, port, TIMEOUT)) as connection:
            fetch(connection, route)
    except FAILURES as error:
        return str(error)
    return None


class Patient(abc.ABC):
    """Three running nodes."""

    probe: tuple[int, str]

    def __init__(self, program: str, folder: pathlib.Path) -> None:
        self.program, self.folder = program, folder
        self.nodes = {node: self.launched(node) for node in NODES}

    def launched(self, node: int) -> subprocess.Popen[bytes]:
        command = [*inside(node), self.program, *self.arguments(node), "--data-dir", str(self.folder / f"n{node}")]
        with (self.folder / f"{node}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def is_ready(self, node: int) -> bool:
        return complaint(host(node), *self.probe) is None

    def keys(self, name: str) -> list[str]:
        """Return a key of each shard."""
        return [f"{name}{n}" for n in range(SHARDS_COMMON)]

    def status(self, node: int) -> str:
        """Return what the server tells operators about sick nodes and links."""
        return ""

    @abc.abstractmethod
    def arguments(self, node: int) -> list[str]: ...

    @abc.abstractmethod
    def connect(self, node: int) -> contextlib.AbstractContextManager[Call]: ...

    @abc.abstractmethod
    def leader(self) -> int:
        """Return the node that leads the most."""


class Quorate(Patient):
    probe = (ADMIN, "/health/ready")

    def __init__(self, program: str, folder: pathlib.Path) -> None:
        text = config(SHARDS_COMMON, [CLIENT, PEER, ADMIN] * len(NODES), 0, READS)
        for node in NODES:
            text = text.replace("127.0.0.1", host(node), 3)
        (folder / "c.toml").write_text(text)
        os.environ["QUORATE_PROTECTED_MODE"] = "false"  # unlike the key in a file, older releases ignore it
        super().__init__(program, folder)

    def arguments(self, node: int) -> list[str]:
        return ["server", "--config", str(self.folder / "c.toml"), "--node", str(node)]

    @contextlib.contextmanager
    def connect(self, node: int) -> Iterator[Call]:
        with socket.create_connection((host(node), CLIENT), TIMEOUT) as s, s.makefile("rb") as replies:

            def call(words: list[str]) -> bytes:
                s.sendall(" ".join(words).encode() + b"\r\n")
                line = replies.readline()
                if line[:1] in (b"", b"-"):
                    raise ConnectionError(f"{words[0]} at node {node}: {line!r}")
                return replies.read(int(line[1:]) + 2) if line[:1] == b"$" and line[1:2] != b"-" else line

            yield call

    def keys(self, name: str) -> list[str]:
        with self.connect(1) as call:
            keys = list({call(["QUORATE", "SHARDS", "OF", f"{name}{n}"]): f"{name}{n}" for n in range(64)}.values())
        assert len(keys) == SHARDS_COMMON, keys
        return keys

    def leader(self) -> int:
        with self.connect(1) as call:
            groups = json.loads(call(["QUORATE", "STATUS"]))["groups"]
        return int(statistics.mode(group["leader"] for group in groups if group["leader"] and group["group"].startswith("shard")))

    def status(self, node: int) -> str:
        return subprocess.run([self.program, "status", "--addr", f"{host(node)}:{CLIENT}"], capture_output=True, text=True, check=False).stdout


class Etcd(Patient):
    probe = (CLIENT, "/health")

    def arguments(self, node: int) -> list[str]:
        client, peer = (f"http://{host(node)}:{port}" for port in (CLIENT, PEER))
        members = ",".join(f"n{n}=http://{host(n)}:{PEER}" for n in NODES)
        urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        return [f"--name=n{node}", f"--initial-cluster={members}", "--pre-vote", *urls]

    @contextlib.contextmanager
    def connect(self, node: int) -> Iterator[Call]:
        with contextlib.closing(http.client.HTTPConnection(host(node), CLIENT, TIMEOUT)) as connection:

            def call(words: list[str]) -> bytes:
                coded = [base64.b64encode(word.encode()).decode() for word in words[1:]]
                if words[0] == "GET":
                    return fetch(connection, "/v3/kv/range", {"key": coded[0]})
                puts = [{"key": key, "value": value} for key, value in zip(coded[::2], coded[1::2], strict=True)]
                if words[0] == "SET":
                    return fetch(connection, "/v3/kv/put", puts[0])
                return fetch(connection, "/v3/kv/txn", {"success": [{"requestPut": put} for put in puts]})

            yield call

    def leader(self) -> int:
        for node in NODES:
            with contextlib.closing(http.client.HTTPConnection(host(node), CLIENT, TIMEOUT)) as connection:
                status = json.loads(fetch(connection, "/v3/maintenance/status", {}))
            if status.get("leader") == status["header"]["member_id"]:
                return node
        raise RuntimeError("etcd has no leader before the fault; use an idle machine, or fewer --jobs")
