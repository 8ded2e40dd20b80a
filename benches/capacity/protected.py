"""Measure how fast a full cache takes writes when most of its keys are protected from eviction.

    cargo build --release
    python3 -m benches.capacity.protected target/release/quorate

Each row is a node of its own with the same number of keys. They take turns at pipelines of `SET`, each of which evicts a key.
"""

import argparse
import contextlib
import statistics
import time

from benches.capacity.memory import send
from benches.harness.beside import Client
from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import positive, print_head, print_row, servers, with_range

TOGETHER = 500
WRITES = 100_000
# The prefix and the percentage of protected keys.
ROWS = [("job:", 0.0), ("job:", 90.0), ("{job}:", 90.0), ("job:", 99.0), ("job:", 99.9)]


def write(client: Client, prefix: str, numbers: range) -> float:
    """Returns the writes per second."""
    began, line = time.monotonic(), b"SET " + prefix.encode() + b"%012d v%099d\r\n"
    for at in range(0, len(numbers), TOGETHER):
        if b"-OOM" in send(client, (line % (n, n) for n in numbers[at : at + TOGETHER])):
            raise RuntimeError("a write was refused although the cache has keys")
    return len(numbers) / (time.monotonic() - began)


def fill(client: Client, prefix: str, protected: int, keys: int) -> None:
    client.call(f"CONFIG SET never-evict {prefix}* maxmemory-policy allkeys-lru")
    write(client, prefix, range(protected))
    write(client, "page:", range(keys - protected))
    client.call(f"CONFIG SET maxmemory {client.info('memory', 'used_memory')}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--keys", type=positive, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--turns", type=positive, default=5, help="default: %(default)s")
    args = parser.parse_args()
    with servers() as stack:
        clients = []
        for prefix, percent in ROWS:
            cluster = stack.enter_context(contextlib.closing(Cluster(args.binary, 4, ports=free_ports(3))))
            clients.append(Client(cluster.ports[0]))
            fill(clients[-1], prefix, int(args.keys * percent / 100), args.keys)
        firsts = range(args.keys, args.keys + args.turns * WRITES, WRITES)
        turns = [[write(client, "page:", range(first, first + WRITES)) for client in clients] for first in firsts]
        print_head("protected", "writes/s", "× none protected", "cache keys left")
        for at, (prefix, percent) in enumerate(ROWS):
            rate = statistics.median(turn[at] for turn in turns)
            left = int(clients[at].call("DBSIZE").lstrip(b":")) - int(args.keys * percent / 100)
            print_row(f"{percent:g} %, `{prefix}*`", f"{rate:,.0f}", with_range([turn[at] / turn[0] for turn in turns]), left)


if __name__ == "__main__":
    main()
