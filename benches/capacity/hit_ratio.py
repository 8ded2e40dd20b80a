"""Measure the hit ratio of Quorate and of Valkey or Redis by `maxmemory`, and draw a diagram of it.

    cargo build --release
    python3 -m benches.capacity.hit_ratio target/release/quorate --peer valkey-server --draw hits.svg   # needs matplotlib

A client reads keys of a workload of benches/capacity/policies.py, and sets those that are missing to 100 bytes with an expiry. Only the second half
of the requests counts. With three nodes, it uses them in turns.
"""

import argparse
import contextlib
import itertools
import re

from benches.capacity.memory import send
from benches.capacity.policies import REQUESTS, WORKLOADS, trace
from benches.harness.beside import Client
from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import positive, server, servers

TOGETHER = 500
POLICIES = {"Quorate": ["allkeys-s3fifo", "allkeys-lfu", "allkeys-lru"], "Valkey": ["allkeys-lfu", "allkeys-lru"]}
# The replies to GET: no value, or one of ours.
REPLY = re.compile(rb"\$(-1|100)\r\n")

Curves = dict[tuple[str, str], list[float]]


def hit_ratio(ports: list[int], keys: list[int], policy: str, megabytes: int) -> float:
    clients = [Client(port) for port in ports]
    clients[0].pipeline(["FLUSHALL", f"CONFIG SET maxmemory-policy {policy} maxmemory {megabytes}mb"])
    hits = 0
    for at, client in zip(range(0, REQUESTS, TOGETHER), itertools.cycle(clients)):
        part = keys[at : at + TOGETHER]
        lengths = REPLY.findall(send(client, (b"GET key:%012d\r\n" % key for key in part)))
        missed = [key for key, length in zip(part, lengths, strict=True) if length == b"-1"]
        send(client, (b"SET key:%012d v%099d EX 3600\r\n" % (key, key) for key in missed))
        hits += (len(part) - len(missed)) * (at >= REQUESTS // 2)
    return 200 * hits / REQUESTS


def draw(curves: Curves, megabytes: list[int], path: str) -> None:
    import matplotlib

    matplotlib.use("svg")
    matplotlib.rcParams.update({"svg.hashsalt": "quorate", "svg.fonttype": "none"})
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(figsize=(6, 4))
    for (name, policy), ratios in curves.items():
        color = f"C{POLICIES['Quorate'].index(policy)}"
        axes.plot(megabytes, ratios, "o-" if name == "Quorate" else "x--", color=color, label=f"{name}, {policy}")
    axes.set(xlabel="maxmemory in MiB", ylabel="% hits")
    axes.grid(alpha=0.3)
    axes.legend(fontsize="small")
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--peer", default="valkey-server", help="default: %(default)s")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="default: %(default)s")
    parser.add_argument("--workload", choices=list(WORKLOADS), default="zipf", help="default: %(default)s")
    parser.add_argument("--megabytes", type=positive, nargs="+", default=[4, 12, 24], help="default: %(default)s")
    parser.add_argument("--draw", metavar="FILE")
    args = parser.parse_args()
    keys = trace(args.workload)
    curves: Curves = {}
    print(f"| % hits | {' | '.join(f'{size} MiB' for size in args.megabytes)} |\n|---|{'--:|' * len(args.megabytes)}")
    with servers() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster(args.binary, 4, ports=free_ports(3 * args.nodes))))
        ports = {"Quorate": cluster.ports[::3], "Valkey": [stack.enter_context(server([args.peer], free_ports(1)[0]))]}
        for name, policies in POLICIES.items():
            for policy in policies:
                curves[name, policy] = [hit_ratio(ports[name], keys, policy, size) for size in args.megabytes]
                print(f"| {name}, `{policy}` | {' | '.join(f'{ratio:.1f}' for ratio in curves[name, policy])} |", flush=True)
    if args.draw:
        draw(curves, args.megabytes, args.draw)


if __name__ == "__main__":
    main()
