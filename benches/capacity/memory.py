"""Measure the memory that items take on one Quorate node and on Valkey or Redis, and print a table.

    cargo build --release
    python3 -m benches.capacity.memory target/release/quorate --peer valkey-server

Each kind of item gets new servers. The figures are what resident memory and `used_memory` have grown by, per item, once the node has
written its snapshots. "After deleting" is the share of that growth that is left when nine in ten items are deleted.
"""

import argparse
import contextlib
import re
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from benches.harness.beside import Client
from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import positive, server, servers

PIPELINE = 2000
SETTLE_SECONDS = 3


def delete_keys(items: int) -> Iterator[bytes]:
    return (b"DEL key:%012d\r\n" % n for n in range(items) if n % 10)


class Kind(NamedTuple):
    name: str
    # Returns the command that adds an item, in Redis's inline protocol.
    add: Callable[[int], bytes]
    # Returns the commands that delete nine in ten of so many items.
    delete: Callable[[int], Iterator[bytes]] = delete_keys


KINDS = [
    Kind("16-byte key and value", lambda n: b"SET key:%012d val:%012d\r\n" % (n, n)),
    Kind("100-byte value", lambda n: b"SET key:%012d v%099d\r\n" % (n, n)),
    Kind("the same with an expiry", lambda n: b"SET key:%012d v%099d EX 86400\r\n" % (n, n)),
    Kind("hash of five short fields", lambda n: b"HSET key:%012d name user%d email u%d@example.org age 42 city Berlin plan free\r\n" % (n, n, n)),
    Kind("set of ten integers", lambda n: b"SADD key:%012d %d %d %d %d %d %d %d %d %d %d\r\n" % (n, *range(n, n + 10))),
    Kind(
        "stream entry of two fields",
        lambda n: b"XADD events * id %d t %d\r\n" % (n, n % 1000),
        lambda items: iter([b"XTRIM events MAXLEN %d\r\n" % (items // 10)]),
    ),
]


def send(client: Client, commands: Iterator[bytes]) -> bytes:
    """Run commands whose replies are numbers, statuses or short strings. Return the replies to the last pipeline."""
    replies = bytearray()
    while part := [command for _, command in zip(range(PIPELINE), commands)]:
        client.socket.sendall(b"".join(part) + b"ECHO last\r\n")
        replies = bytearray()
        while not replies.endswith(b"\r\nlast\r\n"):
            replies += client.replies.read1(1 << 16) or b"\r\n-the server has closed the connection\r\nlast\r\n"
        if error := re.search(rb"^-.*", replies, re.MULTILINE):
            raise RuntimeError(error[0].decode())
    return bytes(replies)


class Figures(NamedTuple):
    empty_mb: float
    resident: float
    counted: float
    left: float


def measure(port: int, kind: Kind, items: int, rest: Callable[[], None]) -> Figures:
    client = Client(port)

    def memory() -> tuple[int, int]:
        rest()
        time.sleep(SETTLE_SECONDS)  # allocators return memory after a delay
        return client.info("memory", "used_memory_rss"), client.info("memory", "used_memory")

    empty = memory()
    send(client, map(kind.add, range(items)))
    full = memory()
    send(client, kind.delete(items))
    left = memory()
    grown = full[0] - empty[0]
    return Figures(empty[0] / 1e6, grown / items, (full[1] - empty[1]) / items, (left[0] - empty[0]) / grown)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--peer", default="valkey-server", help="default: %(default)s")
    parser.add_argument("--items", type=positive, default=5_000_000, help="default: %(default)s")
    parser.add_argument("--only", default="", help="measure the kinds whose names have this text")
    args = parser.parse_args()
    print("| bytes each | peer: resident | Quorate: resident | × peer | Quorate: counted | after deleting: peer, Quorate |")
    print("|---|--:|--:|--:|--:|--:|")
    empty = ""
    for kind in (kind for kind in KINDS if args.only in kind.name):
        with servers() as stack:
            peer = measure(stack.enter_context(server([args.peer], free_ports(1)[0])), kind, args.items, lambda: None)
            node = stack.enter_context(contextlib.closing(Cluster(args.binary, 4, ports=free_ports(3))))
            ours = measure(node.port, kind, args.items, node.rest)
        row = f"{peer.resident:.0f} | {ours.resident:.0f} | {ours.resident / peer.resident:.2f} | {ours.counted:.0f}"
        print(f"| {kind.name} | {row} | {peer.left:.0%}, {ours.left:.0%} |", flush=True)
        empty = f"| an empty node | {peer.empty_mb:.0f} MB | {ours.empty_mb:.0f} MB | | | |"
    print(empty)


if __name__ == "__main__":
    main()
