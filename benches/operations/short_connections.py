"""Measure a node's memory and snapshots after many short resumable connections, and then fail over.

    python3 -m benches.operations.short_connections target/release/quorate

Each connection increments a counter and quits. Exits with 1 if memory at rest or snapshots have grown by more than a tenth between the first tenth
of the connections and the last one, if a counter is wrong, or if a write or an unused id has no definite outcome after a node was killed.
"""

import argparse
import os
import re
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from benches.harness.cluster import Cluster
from benches.harness.resumable import Resumable

SHARDS, CLIENTS, GROWTH_MAX = 4, 64, 1.1
CONNECTIONS_AT_FAILOVER = 100
PURGED_BYTES, PURGED_SECONDS, ALLOCATOR_SECONDS = 64 << 10, 120, 10


def ask(port: int, line: str) -> bytes:
    with socket.create_connection(("127.0.0.1", port), 60) as s, s.makefile("rb") as replies:
        s.sendall(line.encode() + b"\r\n")
        first = replies.readline()
        return replies.read(int(first[1:])) if first.startswith(b"$") else first.strip()


def visit(cluster: Cluster, counts: list[int], each: int) -> None:
    """Have each client make so many further connections."""

    def client(at: int) -> None:
        ports = cluster.ports[::3]
        for _ in range(each):
            connection = Resumable(ports[at % 3 :] + ports[: at % 3])
            counts[at] += 1
            if (reply := connection.call(f"INCR count:{at}")) != b":%d\r\n" % counts[at]:
                raise RuntimeError(f"increment {counts[at]} of client {at} got {reply!r}")
            connection.quit()

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))


def measure(cluster: Cluster) -> tuple[int, int, int]:
    """Return node 1's resident memory under load and at rest, and the size of its snapshots.

    The first depends on how much log there is since the last snapshot, so only the second can be compared.
    """
    loaded = resident(cluster)
    if (saved := ask(cluster.port, "SAVE")) != b"+OK":
        raise RuntimeError(f"node 1 can't save: {saved!r}")
    end = time.monotonic() + PURGED_SECONDS
    while metric(cluster, "quorate_log_size_bytes") > PURGED_BYTES:
        if time.monotonic() > end:
            raise RuntimeError("node 1 keeps its log after a snapshot")
        time.sleep(1)
    time.sleep(ALLOCATOR_SECONDS)
    return loaded, resident(cluster), metric(cluster, "quorate_snapshot_size_bytes")


def resident(cluster: Cluster) -> int:
    found = re.search(rb"used_memory_rss:(\d+)", ask(cluster.port, "INFO memory"))
    if found is None:
        raise RuntimeError("node 1 tells no memory")
    return int(found[1])


def metric(cluster: Cluster, name: str) -> int:
    """Return the sum over node 1's groups."""
    values = re.findall(rb"^%b\S* (\S+)" % name.encode(), ask_admin(cluster.ports[2]), re.MULTILINE)
    return sum(int(float(value)) for value in values)


def ask_admin(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), 60) as s, s.makefile("rb") as reply:
        s.sendall(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
        return reply.read()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--connections", type=int, default=1_000_000)
    args = parser.parse_args()
    cluster, counts, sizes = Cluster(args.binary, SHARDS), [0] * CLIENTS, []
    try:
        for total in (args.connections // 10, args.connections):
            began, before = time.monotonic(), sum(counts)
            visit(cluster, counts, (total - before + CLIENTS - 1) // CLIENTS)
            rate = (sum(counts) - before) / (time.monotonic() - began)
            loaded, at_rest, snapshots = measure(cluster)
            sizes.append((at_rest, snapshots))
            memory = f"{loaded >> 10} KiB resident under load and {at_rest >> 10} KiB at rest"
            print(f"{sum(counts)} connections, {rate:.0f} a second: {memory}, {snapshots >> 10} KiB of snapshots", flush=True)
        threading.Timer(0.5, cluster.nodes[2].kill).start()
        visit(cluster, counts, CONNECTIONS_AT_FAILOVER)
        status = ask(cluster.port, f"TXN STATUS {os.urandom(16).hex()}-1").decode()
        print(f"node 3 was killed, and each write ran once; an unused id is {status}")
        is_flat = all(0 < last <= first * GROWTH_MAX for first, last in zip(*sizes, strict=True))
        sys.exit(0 if is_flat and status == "aborted" else 1)
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
