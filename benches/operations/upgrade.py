"""Upgrade a cluster node by node from one build to another under load, go back with one node, and make the upgrade final.

    python3 -m benches.operations.upgrade /path/to/old/quorate /path/to/new/quorate

A client at each node counts up in eight keys, in turn by a transaction, a script and a pipeline. Exits with 1 if a counter is not between
what was acknowledged and what was sent, or if a client gets nothing done between two restarts. A further client logs in as a user of its
own, and sends each numbered increment to two nodes: both must give the same reply, also while the upgrade is made final.
"""

import argparse
import itertools
import signal
import socket
import subprocess
import sys
import threading
import time
from typing import BinaryIO

from benches.harness.cluster import Cluster
from benches.harness.peers import add_reads_option

SHARDS, KEYS = 4, 8
SCRIPT = "redis.call('TIME') for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 1"
ROUNDS_BETWEEN, WAIT_SECONDS = 300, 60


def read(replies: BinaryIO) -> bytes:
    """Read one reply, and return its first line or its value."""
    line = replies.readline()
    if not line:
        raise ConnectionError("closed")
    if line.startswith(b"*"):
        for _ in range(int(line[1:])):
            read(replies)
    elif line.startswith(b"$") and int(line[1:]) >= 0:
        return replies.read(int(line[1:]) + 2)
    return line


class Counter(threading.Thread):
    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port, self.keys = port, [f"count:{port}:{n}" for n in range(KEYS)]
        self.sent, self.acknowledged, self.errors, self.stops = 0, 0, 0, False
        self.error = b""

    def run(self) -> None:
        each = [f"INCR {key}" for key in self.keys]
        kinds = [["MULTI", *each, "EXEC"], [f'EVAL "{SCRIPT}" {KEYS} {" ".join(self.keys)}'], each]
        while not self.stops:
            try:
                with socket.create_connection(("127.0.0.1", self.port), WAIT_SECONDS) as s, s.makefile("rb") as replies:
                    while not self.stops:
                        lines = kinds[self.sent % len(kinds)]
                        self.sent += 1
                        s.sendall("".join(f"{line}\r\n" for line in lines).encode())
                        answers = [read(replies) for _ in lines]
                        errors = [answer for answer in answers if answer.startswith(b"-")]
                        failed, self.error = bool(errors), next(iter(errors), self.error)
                        self.errors += failed
                        self.acknowledged += not failed
            except OSError:
                time.sleep(0.05)

    def counted(self) -> list[int]:
        with socket.create_connection(("127.0.0.1", self.port), WAIT_SECONDS) as s, s.makefile("rb") as replies:
            s.sendall("".join(f"GET {key}\r\n" for key in self.keys).encode())
            return [int(read(replies)) for _ in self.keys]


class Repeater(Counter):
    """Increments one key, and sends each numbered request again through the next node."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(ports[0])
        self.ports, self.keys = itertools.cycle(ports), ["repeated"]

    def run(self) -> None:
        while not self.stops:
            self.sent += 1
            replies = {self.reply_to(f"QUORATE CALL 7f3a {self.sent} {self.sent} INCR repeated") for _ in range(2)}
            if replies != {b":%d\r\n" % self.sent}:
                self.errors, self.error = self.errors + 1, f"increment {self.sent} got {replies}".encode()
                return
            self.acknowledged += 1

    def reply_to(self, line: str) -> bytes:
        while True:
            try:
                with socket.create_connection(("127.0.0.1", next(self.ports)), WAIT_SECONDS) as s, s.makefile("rb") as replies:
                    s.sendall(f"AUTH shop shop\r\n{line}\r\n".encode())
                    if read(replies) == b"+OK\r\n" and not (reply := read(replies)).startswith(b"-"):
                        return reply
            except OSError:
                pass
            time.sleep(0.05)


def progress(counters: list[Counter]) -> None:
    """Wait until each client has got more done."""
    goals = [counter.acknowledged + ROUNDS_BETWEEN for counter in counters]
    end = time.monotonic() + WAIT_SECONDS
    while any(counter.acknowledged < goal for counter, goal in zip(counters, goals, strict=True)):
        if time.monotonic() > end:
            sys.exit(f"a client gets nothing done; last errors: {[counter.error for counter in counters]}")
        time.sleep(0.05)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old")
    parser.add_argument("new")
    add_reads_option(parser)
    args = parser.parse_args()
    cluster = Cluster(args.old, SHARDS, reads=args.reads)
    counters = [Counter(port) for port in cluster.ports[::3]] + [Repeater(cluster.ports[::3])]
    try:
        with socket.create_connection(("127.0.0.1", cluster.port), WAIT_SECONDS) as s, s.makefile("rb") as replies:
            s.sendall(b"ACL SETUSER shop on >shop ~* +@all\r\n")
            read(replies)
        for counter in counters:
            counter.start()
        for node, binary in [(1, args.new), (2, args.new), (1, args.old), (3, args.new), (1, args.new)]:
            progress(counters)
            cluster.nodes[node - 1].send_signal(signal.SIGTERM)
            cluster.nodes[node - 1].wait()
            cluster.binary = binary
            cluster.restart(node)
            print(f"node {node} runs {binary}", flush=True)
        progress(counters)
        subprocess.run([args.new, "upgrade", "--finalize", "--addr", f"127.0.0.1:{cluster.port}"], check=True)
        progress(counters)
        is_right = True
        for counter in counters:
            counter.stops = True
            counter.join()
            counted = counter.counted()
            is_right &= all(counter.acknowledged <= count <= counter.sent for count in counted)
            print(f"port {counter.port}: {counter.sent} sent, {counter.acknowledged} acknowledged, {counter.errors} errors; counted {counted}")
            print(f"    last error: {counter.error!r}")
        sys.exit(0 if is_right else 1)
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
