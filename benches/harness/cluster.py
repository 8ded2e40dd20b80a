"""Helpers for the benchmarks: start a cluster of processes, fill it with keys, and run `quorate bench` against it."""

import json
import pathlib
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from typing import Literal, TypedDict

SHARDS_COMMON, CLIENTS_COMMON, KEYS_COMMON = 4, 64, 100_000
# As `quorate init` and `quorate dev` choose. A config without `reads` would mean "index".
READS = "local"
START_SECONDS = 60
LEADERS_SECONDS = 60
# Leaders follow the writes within about 6 s. If none has moved for this long, none will.
SETTLED_SECONDS = 8
REST_SECONDS = 180
QUIET_SECONDS = 2
LOAD_PIPELINE = 500

Shards = int | Literal["auto"]


class Group(TypedDict):
    """A Raft group in the reply to QUORATE STATUS: the fields that the benchmarks use."""

    group: str
    leader: int | None
    term: int
    asleep: bool
    applied: int


class Result(TypedDict):
    """A result of `quorate bench --json`: the fields that the benchmarks use."""

    test: str
    per_second: float
    p50_us: int
    p99_us: int


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [s.getsockname()[1] for s in sockets]
    for s in sockets:
        s.close()
    return ports


def config(shards: Shards, ports: list[int], threads: int, reads: str) -> str:
    count = len(ports) // 3
    own = f"threads = {threads}\n" if threads else ""  # older builds don't know this key
    nodes = [
        f'[[node]]\nid = {n + 1}\nclient = "127.0.0.1:{ports[3 * n]}"\npeer = "127.0.0.1:{ports[3 * n + 1]}"\n'
        f'admin = "127.0.0.1:{ports[3 * n + 2]}"\n{own}'
        for n in range(count)
    ]
    return f'[cluster]\nname = "growth"\nshards = {json.dumps(shards)}\nreads = "{reads}"\nreplication = {3 if count >= 3 else 1}\n\n' + "\n".join(nodes)


def load(port: int, keys: int, size: int) -> None:
    """Set every key that `quorate bench` may use."""
    value = b"v" * size
    with socket.create_connection(("127.0.0.1", port)) as s, s.makefile("rb") as replies:
        for first in range(0, keys, LOAD_PIPELINE):
            part = range(first, min(first + LOAD_PIPELINE, keys))
            s.sendall(b"".join(b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%s\r\n" % (k, size, value) for k in part))
            for _ in part:
                reply = replies.readline()
                if reply != b"+OK\r\n":
                    raise RuntimeError(f"loading failed: {reply!r}")


class Cluster:
    """Nodes with their data in a temporary folder: three on free ports, or one for every three `ports` (client, peer, admin).

    `more` is appended to their config file, and `edit` may change it.
    """

    def __init__(
        self,
        binary: str,
        shards: Shards,
        threads: int = 0,
        more: str = "",
        ports: list[int] | None = None,
        edit: Callable[[str], str] = str,
        reads: str = READS,
    ) -> None:
        self.dir = pathlib.Path(tempfile.mkdtemp(prefix="quorate-growth."))
        self.binary = binary
        self.ports = ports or free_ports(9)
        self.port = self.ports[0]
        (self.dir / "c.toml").write_text(edit(config(shards, self.ports, threads, reads) + more))
        self.numbers = range(1, len(self.ports) // 3 + 1)
        self.nodes: list[subprocess.Popen[bytes]] = []
        try:
            for node in self.numbers:
                self.nodes.append(self.launched(node))
            for port in self.ports[::3]:
                self.wait(port, len(self.numbers) if shards == "auto" else shards)
        except BaseException:
            self.close()
            raise

    def launched(self, node: int, under: Iterable[str] = ()) -> subprocess.Popen[bytes]:
        """Start a node. `under` is a program with arguments that runs it, such as valgrind."""
        command = [*under, self.binary, "server", "--config", str(self.dir / "c.toml"), "--node", str(node)]
        command += ["--data-dir", str(self.dir / f"n{node}")]
        with (self.dir / f"{node}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def restart(self, *nodes: int) -> None:
        """Start nodes whose processes have ended."""
        for node in nodes:
            self.nodes[node - 1] = self.launched(node)

    def wait(self, port: int, shards: int) -> None:
        """Wait until every shard accepts writes through this node. Fails with its log, at once if it ends."""
        end, at = time.monotonic() + START_SECONDS, self.ports.index(port) // 3
        for probe in range(8 * shards):
            while not self.try_set(port, probe):
                if self.nodes[at].poll() is not None or time.monotonic() > end:
                    raise RuntimeError(f"node {at + 1} does not serve:\n{(self.dir / f'{at + 1}.log').read_text()}")
                time.sleep(0.05)

    @staticmethod
    def try_set(port: int, probe: int) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", port), 1) as s:
                s.sendall(b"SET probe:%d 1\r\n" % probe)
                return s.recv(64).startswith(b"+OK")
        except OSError:
            return False

    def load(self, keys: int, size: int) -> None:
        load(self.port, keys, size)

    def groups(self, node: int) -> list[Group]:
        """Return the Raft groups as a node reports them; an empty list if it doesn't answer."""
        try:
            with socket.create_connection(("127.0.0.1", self.ports[3 * (node - 1)]), 5) as s, s.makefile("rb") as reply:
                s.sendall(b"QUORATE STATUS\r\n")
                groups: list[Group] = json.loads(reply.read(int(reply.readline()[1:])))["groups"]
                return groups
        except (OSError, ValueError):
            return []

    def gather_leaders(self) -> None:
        """Write through node 1 until it leads all shards: leaders move to the node that receives the writes."""
        end = time.monotonic() + LEADERS_SECONDS
        while not self.leads(1):
            if time.monotonic() > end:
                raise TimeoutError(f"leaders do not come to node 1; see {self.dir}")
            bench(self.binary, self, ["set"], CLIENTS_COMMON, KEYS_COMMON, 1)

    def settle_leaders(self, write: Callable[[], object]) -> None:
        """Call `write` until node 1 leads all shards, or until the leaders stay where they are."""
        end, since, leaders = time.monotonic() + LEADERS_SECONDS, time.monotonic(), self.leaders()
        while set(leaders.values()) != {1} and time.monotonic() < since + SETTLED_SECONDS:
            if since > end:
                raise TimeoutError(f"leaders still move after {LEADERS_SECONDS} s")
            write()
            if (now := self.leaders()) != leaders:
                since, leaders = time.monotonic(), now

    def leaders(self) -> dict[str, int | None]:
        """Return the leader of each shard."""
        return {group["group"]: group["leader"] for node in self.numbers for group in self.groups(node) if group["group"].startswith("shard")}

    def leads(self, node: int) -> bool:
        """Return whether a node leads all shards."""
        shards = [group for group in self.groups(node) if group["group"].startswith("shard")]
        return bool(shards) and all(group["leader"] == node for group in shards)

    def rest(self) -> None:
        """Wait until, for QUIET_SECONDS, all groups hibernate and no node writes a snapshot. Hibernating groups write those that are due."""
        end, since = time.monotonic() + REST_SECONDS, time.monotonic()
        while time.monotonic() < since + QUIET_SECONDS:
            if not all(map(self.rests, self.numbers)):
                since = time.monotonic()
            if since > end:
                raise TimeoutError(f"the cluster does not come to rest; see {self.dir}")
            time.sleep(0.1)

    def rests(self, node: int) -> bool:
        groups = self.groups(node)
        return bool(groups) and all(group["asleep"] for group in groups) and not self.saves(node)

    def saves(self, node: int) -> bool:
        """Return whether a node is writing a snapshot."""
        with socket.create_connection(("127.0.0.1", self.ports[3 * (node - 1)]), 5) as s, s.makefile("rb") as reply:
            s.sendall(b"INFO persistence\r\n")
            return b"rdb_bgsave_in_progress:1" in reply.read(int(reply.readline()[1:]))

    def close(self) -> None:
        # The data is deleted anyway, and a graceful stop takes seconds.
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.wait()
        shutil.rmtree(self.dir)


def bench(
    binary: str, cluster: Cluster, tests: list[str], clients: int, keys: int, seconds: int, pipeline: int = 1
) -> list[Result]:
    return bench_at(binary, [cluster.port], tests, clients, keys, seconds, "-P", str(pipeline))


def bench_command(binary: str, ports: list[int], tests: list[str], clients: int, keys: int, seconds: int, *options: str) -> list[str]:
    command = [binary, "bench", "--addr", ",".join(f"127.0.0.1:{port}" for port in ports), "--json", "-t", ",".join(tests)]
    return [*command, "-c", str(clients), "-k", str(keys), "-s", str(seconds), *options]


def bench_at(binary: str, ports: list[int], tests: list[str], clients: int, keys: int, seconds: int, *options: str) -> list[Result]:
    """Run `quorate bench` with its clients spread over the ports. Fails if a request does."""
    command = bench_command(binary, ports, tests, clients, keys, seconds, *options)
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
