"""Measure how long Redis clients stand still while the nodes of a cluster are killed, for docs/clients.md.

    python3 -m benches.clients.standstill target/release/quorate [--clients redis-py ioredis …] [--rust target/release/examples/standstill]

Three processes serve all clients, each in every way that it offers: one address, behind which a small load balancer goes to the next node when
one is lost; Sentinel; and the cluster port. Each client writes a key and reads it back, or sends a job and waits for its result, every 10 ms.
Meanwhile each node is killed (`kill -9`), and started again when all clients go on.

Prints the longest time without a success, and all errors. The exit code is 1 if one of these isn't about a lost connection or a
failover. Needs the packages `redis` and `celery[redis]`, node with npm, Ruby with the gem `sidekiq`, and Go, which gets go-redis by itself, or
finds it in GOPATH with GO111MODULE=off. `cargo build --release --example standstill` builds the part for the `redis` crate.
"""

import argparse
import asyncio
import collections
import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator

from benches import ROOT
from cluster_port import cluster_ports, with_cluster_ports
from support.nodes import Nodes
from support.npm import install
from support.wait import wait_until

PROGRAMS = ROOT / "benches/standstill"
WAYS = {"one": "one address", "sentinel": "Sentinel", "cluster": "cluster port"}
JOBS = ("Celery", "Sidekiq")  # they don't offer Redis Cluster
CLIENTS = ["redis-py", "ioredis", "go-redis", "redis crate", *JOBS]
STEP = 20  # successes of each client before a node is killed, and after it
REST_SECONDS = 2  # how long a node stays away at least, and how long the clients run after its return

# What clients of Redis say when their server is lost, or while another one takes over.
FAILOVER = re.compile(
    r"connect|closed|reset|refused|EOF|broken pipe|time.?out|timed out|execution expired|CLUSTERDOWN|TRYAGAIN|LOADING|MASTERDOWN|READONLY"
    r"|master|sentinel|slots cache|Retry limit",
    re.IGNORECASE,
)


class Balancer(threading.Thread):
    """A port that leads to one node, and to the next one when that is lost."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(daemon=True)
        self.ports, self.now = ports, 0
        self.port = 0
        self.ready = threading.Event()
        self.start()
        self.ready.wait()

    def run(self) -> None:
        asyncio.run(self.serve())

    async def serve(self) -> None:
        server = await asyncio.start_server(self.forward, "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        self.ready.set()
        await server.serve_forever()

    async def forward(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        for _ in self.ports:
            now = self.now
            try:
                node, to_node = await asyncio.open_connection("127.0.0.1", self.ports[now])
            except OSError:
                if self.now == now:
                    self.now = (now + 1) % len(self.ports)
                continue
            copies = [asyncio.create_task(self.copy(client, to_node)), asyncio.create_task(self.copy(node, to_client))]
            await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
            for one in copies:
                one.cancel()
            to_node.close()
            break
        to_client.close()

    @staticmethod
    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 16):
                target.write(data)
                await target.drain()


class Run:
    """A client program, which prints `ok` for each success, or an error."""

    def __init__(self, name: str, way: str, command: list[str], folder: str, env: dict[str, str]) -> None:
        self.name, self.way = name, way
        self.done, self.last, self.longest = 0, time.monotonic(), 0.0
        self.pauses: list[float] = []
        self.errors: collections.Counter[str] = collections.Counter()
        self.process = subprocess.Popen(command, cwd=folder, env=env, stdout=subprocess.PIPE, text=True, start_new_session=True)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            if line != "ok\n":
                self.errors[re.sub(r"\d+", "N", line.strip())] += 1
                continue
            now = time.monotonic()
            self.longest, self.last = max(self.longest, now - self.last), now
            self.done += 1

    def begin(self) -> None:
        self.longest = 0.0

    def end(self) -> None:
        self.pauses.append(self.longest)

    def stop(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)  # with the workers that it has started
        self.process.wait()


def go_program(name: str, folder: str) -> list[str]:
    """Build a program in this folder, and return its command."""
    shutil.copy(PROGRAMS / f"{name}.go", folder)
    if os.environ.get("GO111MODULE") != "off":
        subprocess.run(["go", "mod", "init", "standstill"], cwd=folder, check=True)
        subprocess.run(["go", "get", "github.com/redis/go-redis/v9"], cwd=folder, check=True)
    subprocess.run(["go", "build", "-o", name, f"{name}.go"], cwd=folder, check=True)
    return [f"{folder}/{name}"]


def commands(clients: list[str], rust: str, folder: str) -> Iterator[tuple[str, list[str]]]:
    """Prepare the programs of clients, and return their commands without arguments."""
    for name in clients:
        if name == "ioredis":
            node, _ = install(folder, "ioredis@5")
            yield name, [node, str(PROGRAMS / "client.mjs")]
        elif name == "go-redis":
            yield name, go_program("client", folder)
        elif name == "redis crate":
            if pathlib.Path(rust).exists():
                yield name, [str(pathlib.Path(rust).resolve())]
            else:
                print(f"without the redis crate: {rust} isn't built", file=sys.stderr)
        elif name == "Sidekiq":
            yield name, ["ruby", str(PROGRAMS / "sidekiq.rb")]
        else:
            yield name, [sys.executable, str(PROGRAMS / {"redis-py": "redis_py.py", "Celery": "celery_jobs.py"}[name])]


def all_go_on(runs: list[Run]) -> None:
    """Wait until each client has had some more successes."""
    wanted = [run.done + STEP for run in runs]

    def told() -> str:
        return "; ".join(f"{run.name} by {run.way}: {dict(run.errors)}" for run, done in zip(runs, wanted) if run.done < done)

    try:
        wait_until("all clients go on", lambda: not told())
    except AssertionError as error:
        raise RuntimeError(f"these stand still: {told()}") from error


def through_kills(nodes: Nodes, runs: list[Run]) -> None:
    all_go_on(runs)
    for node in (1, 2, 3):
        for run in runs:
            run.begin()
        nodes.kill(node)
        time.sleep(REST_SECONDS)
        all_go_on(runs)
        nodes.start(node)
        nodes.wait_ready()
        time.sleep(REST_SECONDS)
        all_go_on(runs)
        for run in runs:
            run.end()


def show(runs: list[Run]) -> int:
    """Print the table, and return how many errors don't belong to a failover."""
    print("| client | " + " | ".join(WAYS.values()) + " |\n|---" + "|---" * len(WAYS) + "|")
    for name in dict.fromkeys(run.name for run in runs):
        cells = {run.way: f"{max(run.pauses):.1f} s, errors: {run.errors.total()}" for run in runs if run.name == name}
        print(f"| {name} | " + " | ".join(cells.get(way, "") for way in WAYS) + " |")
    print()
    others = 0
    for run in runs:
        for error, times in run.errors.most_common():
            is_other = error.startswith("WRONG") or not FAILOVER.search(error)
            others += is_other
            print(f"{'NOT OF A FAILOVER: ' if is_other else ''}{run.name}, {WAYS[run.way]}: {times} × {error}")
    return others


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--rust", default="target/release/examples/standstill", metavar="PROGRAM", help="the part for the `redis` crate")
    args = parser.parse_args()
    os.environ["QUORATE_BIN"] = str(pathlib.Path(args.binary).resolve())
    runs: list[Run] = []
    with tempfile.TemporaryDirectory() as folder:
        programs = list(commands(args.clients, args.rust, folder))
        nodes = Nodes(pathlib.Path(folder), with_cluster_ports, kills=True)
        try:
            ports = {"one": [Balancer(nodes.ports).port], "sentinel": nodes.ports, "cluster": cluster_ports(nodes)}
            for name, command in programs:
                for way in WAYS:
                    if way != "cluster" or name not in JOBS:
                        runs.append(Run(name, way, [*command, way, *map(str, ports[way])], folder, dict(os.environ)))
            through_kills(nodes, runs)
        finally:
            for run in runs:
                run.stop()
            nodes.stop()
    sys.exit(1 if show(runs) else 0)


if __name__ == "__main__":
    main()
