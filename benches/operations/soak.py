"""Soak test: write at a constant rate with frequent snapshots, while each node in turn is killed, stays away and comes back.

    cargo build --release
    python3 -m benches.operations.soak --away 600        # seconds that each node stays away; the test takes a little more than four times as long

Fails if a process ends that wasn't killed, if an acknowledged write is lost, or if a node's /health is wrong for more than NOTICED_SECONDS.
Also prints the longest time without an acknowledged write.
"""

import argparse
import contextlib
import http.client
import socket
import sys
import threading
import time
from typing import BinaryIO

from benches.harness.cluster import Cluster

SHARDS = 4
WRITERS = 4
KEYS = 2000  # per writer
BATCH = 25  # commands that a writer sends at once
VALUE_BYTES = 200
LIMITS = "\n[limits]\nsnapshot_log_bytes = 1048576\n"
NOTICED_SECONDS = 10.0  # time limit for /health to notice that a node went away or came back
CAUGHT_UP_SECONDS = 120


class Writer(threading.Thread):
    """Sets its keys to increasing numbers. If a node fails, it goes on with the next one."""

    def __init__(self, number: int, ports: list[int], rate: float) -> None:
        super().__init__(daemon=True)
        self.number, self.ports, self.pause = number, ports, BATCH / rate
        self.acknowledged = [0] * KEYS
        self.count = 0
        self.last = time.monotonic()
        self.gap = 0.0
        self.errors: dict[str, int] = {}
        self.ending = threading.Event()

    def run(self) -> None:
        port, turn, due = self.number, 0, time.monotonic()
        while not self.ending.is_set():
            port += 1
            try:
                with socket.create_connection(("127.0.0.1", self.ports[port % 3]), 2) as s, s.makefile("rb") as replies:
                    s.settimeout(15)
                    while not self.ending.is_set():
                        turn += 1
                        self.write(s, replies, turn)
                        due = max(due + self.pause, time.monotonic() - 1)
                        self.ending.wait(max(0.0, due - time.monotonic()))
            except OSError as error:
                self.note(type(error).__name__)
                self.ending.wait(0.05)

    def write(self, s: socket.socket, replies: BinaryIO, turn: int) -> None:
        keys = [(turn * BATCH + at) % KEYS for at in range(BATCH)]
        value = str(turn).zfill(VALUE_BYTES).encode()
        key = "soak:{}:{}"
        texts = [key.format(self.number, k).encode() for k in keys]
        s.sendall(b"".join(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(t), t, len(value), value) for t in texts))
        for k in keys:
            reply = replies.readline()
            if not reply:
                raise ConnectionError
            if reply == b"+OK\r\n":
                self.acknowledged[k] = turn
                self.count += 1
                now = time.monotonic()
                self.gap, self.last = max(self.gap, now - self.last), now
            else:
                self.note(reply.split(b" ")[0].decode())

    def note(self, what: str) -> None:
        self.errors[what] = self.errors.get(what, 0) + 1


class Health(threading.Thread):
    """Polls /health of every node and records answers that don't match the node's actual state."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.ports = cluster.ports[2::3]
        self.since = dict.fromkeys(range(3), time.monotonic())
        self.up = dict.fromkeys(range(3), True)
        self.lies: list[str] = []
        self.ending = threading.Event()

    def changed(self, node: int, up: bool) -> None:
        self.up[node] = up
        self.since = dict.fromkeys(range(3), time.monotonic())

    def run(self) -> None:
        while not self.ending.wait(0.5):
            for node, port in enumerate(self.ports):
                says, settled = self.ready(port), time.monotonic() - self.since[node] > NOTICED_SECONDS
                if settled and says != self.up[node]:
                    self.lies.append(f"node {node + 1} is {'up' if self.up[node] else 'down'} and says ready={says}")

    @staticmethod
    def ready(port: int) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=3)
        with contextlib.closing(connection):
            try:
                connection.request("GET", "/health")
                return connection.getresponse().status == 200
            except (OSError, http.client.HTTPException):
                return False


def lost(port: int, writers: list[Writer]) -> int:
    """Count the keys for which a node returns an older value than the last acknowledged one."""
    missing = 0
    with socket.create_connection(("127.0.0.1", port), 10) as s, s.makefile("rb") as replies:
        for writer in writers:
            for k, turn in enumerate(writer.acknowledged):
                key = f"soak:{writer.number}:{k}".encode()
                s.sendall(b"*2\r\n$3\r\nGET\r\n$%d\r\n%s\r\n" % (len(key), key))
                head = replies.readline()
                value = b"0" if head == b"$-1\r\n" else replies.readline()
                missing += int(value) < turn
    return missing


def caught_up(cluster: Cluster, node: int) -> bool:
    """Return whether a node has applied almost as many log entries as the next node."""
    here = {group["group"]: group["applied"] for group in cluster.groups(node)}
    there = {group["group"]: group["applied"] for group in cluster.groups(node % 3 + 1)}
    return bool(here) and all(here.get(name, 0) + 200 > applied for name, applied in there.items())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/release/quorate")
    parser.add_argument("--away", type=int, default=600)
    parser.add_argument("--rate", type=int, default=5000, help="writes a second")
    args = parser.parse_args()
    cluster = Cluster(args.binary, SHARDS, more=LIMITS)
    writers = [Writer(n, cluster.ports[::3], args.rate / WRITERS) for n in range(WRITERS)]
    health = Health(cluster)
    threads: list[Writer | Health] = [*writers, health]
    for thread in threads:
        thread.start()
    ended, begun = [], time.monotonic()
    for node in (1, 2, 3):
        time.sleep(args.away / 4)
        cluster.nodes[node - 1].kill()
        cluster.nodes[node - 1].wait()
        health.changed(node - 1, up=False)
        time.sleep(args.away)
        ended += [other for other in (1, 2, 3) if other != node and cluster.nodes[other - 1].poll() is not None]
        cluster.restart(node)
        back = time.monotonic()
        health.changed(node - 1, up=True)
        while not caught_up(cluster, node):
            if time.monotonic() > back + CAUGHT_UP_SECONDS:
                sys.exit(f"node {node} does not catch up; see {cluster.dir}")
            time.sleep(0.1)
        health.changed(node - 1, up=True)
        print(f"node {node} was away for {args.away} s and caught up in {time.monotonic() - back:.1f} s", flush=True)
    for thread in threads:
        thread.ending.set()
        thread.join()
    took, count = time.monotonic() - begun, sum(writer.count for writer in writers)
    missing = [lost(port, writers) for port in cluster.ports[::3]]
    print(f"{count} writes acknowledged in {took:.0f} s, {count / took:.0f} a second; longest gap {max(w.gap for w in writers):.1f} s")
    print(f"errors: {[writer.errors for writer in writers]}")
    print(f"lost, by node asked: {missing}; processes that ended by themselves: {ended}; untrue /health: {len(health.lies)} {health.lies[:5]}")
    if any(missing) or ended or health.lies:
        sys.exit(f"failed; see {cluster.dir}")
    cluster.close()


if __name__ == "__main__":
    main()
