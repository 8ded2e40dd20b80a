"""Offer a cluster five times the work that it can do, from clients that time out and retry.

    cargo build --release --bins --example flood
    python3 -m benches.operations.overload target/release/quorate [--nodes 3 6] [--ways nodes proxy] [--works …]      # about 20 minutes

Each row has a new cluster with one thread for each node, and `maxmemory 300mb`. `flood/client.rs` finds its best rate, offers five times
that, and then a fifth. The best rate is the mean of one measurement before and one after. Exits with 1 if a row keeps less than half of its
best rate, needs more than 4 s to be well again, gets an error, has an election, or if a node exceeds the memory that docs/overload.md
states. Needs Linux.
"""

import argparse
import contextlib
import json
import os
import pathlib
import resource
import subprocess
import sys
import time
import urllib.request
from typing import NamedTuple

from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import positive, print_head, print_row
from benches.harness.proxy import Proxy
from benches.operations.elections import terms

MAXMEMORY_MB = 300
# docs/overload.md: for a node with one thread, and for each connection that waits.
BEYOND_MB, CONNECTION_MB = 512, 0.1
SCRIPT = "local~x=0~for~i=1,{}~do~x=x+i%7~end~return~redis.call('INCR',KEYS[1])"


class Work(NamedTuple):
    conversation: str
    keys: int = 10_000
    value_bytes: int = 100
    # Whether the keys get values first.
    reads: bool = False


WORKS = {
    "small-writes": Work("SET k$a $v"),
    "large-writes": Work("SET k$a $v", 20, 500_000),
    "large-replies": Work("GET k$a", 20, 500_000, reads=True),
    "exec": Work("MULTI;INCR n$a;DECR n$b;EXEC"),
    "watch": Work("WATCH n$a n$b;MGET n$a n$b|MULTI;INCR n$a;DECR n$b;EXEC", 4),
    "begin": Work("BEGIN PINNED;MGET n$a n$b|INCR n$a;DECR n$b;COMMIT"),
    "begin-hot": Work("BEGIN PINNED;MGET n$a n$b|INCR n$a;DECR n$b;COMMIT", 4),
    "scripts-1ms": Work(f"EVAL {SCRIPT.format(80_000)} 1 n$a"),
    "scripts-10ms": Work(f"EVAL {SCRIPT.format(800_000)} 1 n$a"),
}


class Seen:
    """The worst that an operator sees during a run."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.resident_mb = 0.0
        self.connections = 0
        self.status_s = 0.0
        self.causes: set[str] = set()

    def look(self) -> None:
        for node in self.cluster.nodes:
            pages = int(pathlib.Path(f"/proc/{node.pid}/statm").read_text().split()[1])
            self.resident_mb = max(self.resident_mb, pages * resource.getpagesize() / 2**20)
        began = time.monotonic()
        with urllib.request.urlopen(f"http://127.0.0.1:{self.cluster.ports[2]}/status", timeout=30) as answer:
            status = json.load(answer)
        self.status_s = max(self.status_s, time.monotonic() - began)
        self.connections = max(self.connections, (status.get("overload") or {}).get("waiting", 0))
        self.causes.update(finding["cause"] for finding in status["verdict"]["findings"])


def run(args: argparse.Namespace, nodes: int, way: str, name: str) -> bool:
    """Print a row, and return whether it is good enough."""
    work = WORKS[name]
    with contextlib.ExitStack() as stack:

        def edit(text: str) -> str:
            # Leaders that follow the load would count as elections.
            return text.replace("[cluster]\n", '[cluster]\nleaders = "spread"\n')

        cluster = Cluster(args.binary, "auto", 1, f'\n[limits]\nmaxmemory = "{MAXMEMORY_MB}mb"\n', free_ports(3 * nodes), edit, "local")
        stack.callback(cluster.close)
        ports = cluster.ports[::3]
        if way == "proxy":
            ports = [Proxy(stack, args.binary, ports).port]
        if work.reads:
            for key in range(work.keys):
                subprocess.run(["redis-cli", "-p", str(cluster.port), "-x", "SET", f"k{key}"], input=b"x" * work.value_bytes, check=True, capture_output=True)
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
        command = [args.flood, addresses, work.conversation, str(work.keys), str(work.value_bytes), str(args.seconds), str(args.pool)]
        flood = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(flood.kill)
        assert flood.stdout
        flood.stdout.readline()
        seen, before = Seen(cluster), terms(cluster)
        while flood.poll() is None:
            seen.look()
            time.sleep(0.25)
        result, elections = json.loads(flood.stdout.read()), terms(cluster) - before
    share = result["rate"] / result["best"]
    figures = f"{result['best']:,.0f}", f"{share:.2f}", f"{result['recovery']:.1f}", result["errors"], elections, f"{seen.resident_mb:.0f}"
    print_row(f"{name}, {nodes} nodes{', proxy' * (way == 'proxy')}", *figures, f"{seen.status_s:.2f}", ", ".join(sorted(seen.causes)))
    fits = seen.resident_mb <= MAXMEMORY_MB + BEYOND_MB + CONNECTION_MB * seen.connections
    return bool(share >= 0.5 and result["recovery"] <= 4 and result["errors"] == 0 and elections == 0 and fits)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--flood", help="the clients' program (default: examples/flood beside the binary)")
    parser.add_argument("--nodes", type=positive, nargs="+", default=[3, 6])
    parser.add_argument("--ways", choices=["nodes", "proxy"], nargs="+", default=["nodes", "proxy"])
    parser.add_argument("--works", choices=list(WORKS), nargs="+", default=list(WORKS))
    parser.add_argument("--seconds", type=positive, default=10, help="the length of the overload (default: %(default)s)")
    parser.add_argument("--pool", type=positive, default=2000, help="the most open connections of all clients (default: %(default)s)")
    args = parser.parse_args()
    args.flood = args.flood or str(pathlib.Path(args.binary).parent / "examples" / "flood")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print_head("work", "best rate", "share kept", "well after, s", "errors", "elections", "largest node, MB", "slowest status, s", "findings")
    good = [run(args, nodes, way, name) for nodes in args.nodes for way in args.ways for name in args.works]
    sys.exit(0 if all(good) else 1)


if __name__ == "__main__":
    main()
