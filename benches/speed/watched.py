"""Measure what it costs a cluster to be watched by Prometheus and on consoles.

    python3 -m benches.speed.watched target/release/quorate [--turns 15] [--often 10] set:64 get:64 set:64:16

A test is written as for turns.py. One cluster is measured alternately unwatched and watched. While it is watched, each node's `/metrics` is
read as deploy/prometheus/prometheus.yml has it read, and each node's console is open once. `--often` multiplies both rates, so that the cost
stands out from a machine's noise; the last column divides the loss by it again.

Nodes count and time commands whether or not anybody looks, so that cost is in both figures. instructions.py shows it, as the functions in
`gateway::observe` and `base::measures`.
"""

import argparse
import contextlib
import http.client
import statistics
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from benches.harness.cluster import Cluster, bench

SHARDS, VALUE, KEYS = 4, 100, 100_000
# Seconds between two requests of Prometheus, and of a console's page.
EVERY = {"/metrics": 15.0, "/console/data": 2.0}


def watch(port: int, path: str, pause: float, over: threading.Event) -> None:
    """Read a path of an admin port again and again, on one connection."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        while True:
            connection.request("GET", path)
            answer = connection.getresponse()
            text = answer.read()
            if answer.status != http.HTTPStatus.OK:
                raise RuntimeError(f"{path}: {answer.status} {text!r}")
            if over.wait(pause):
                return


@contextlib.contextmanager
def watched(cluster: Cluster, often: float) -> Iterator[None]:
    """Watch all nodes. Raises the error of a watcher that has failed, since the figure would be too good without it."""
    over = threading.Event()
    wanted = [(port, path, every / often) for port in cluster.ports[2::3] for path, every in EVERY.items()]
    with ThreadPoolExecutor(len(wanted)) as threads:
        watchers = [threads.submit(watch, port, path, pause, over) for port, path, pause in wanted]
        try:
            yield
        finally:
            over.set()
        for watcher in watchers:
            watcher.result()


def rate(args: argparse.Namespace, cluster: Cluster, test: str, is_watched: bool) -> float:
    name, clients, *depth = test.split(":")
    with watched(cluster, args.often) if is_watched else contextlib.nullcontext():
        [result] = bench(args.binary, cluster, [name], int(clients), KEYS, args.seconds, int(depth[0]) if depth else 1)
    return result["per_second"]


def row(args: argparse.Namespace, cluster: Cluster, test: str) -> str:
    rates: dict[bool, list[float]] = {False: [], True: []}
    for turn in range(args.turns):
        # The order changes, because a run may do better or worse after another one.
        for is_watched in (False, True) if turn % 2 == 0 else (True, False):
            rates[is_watched].append(rate(args, cluster, test, is_watched))
    low, middle, high = statistics.quantiles([100 * (1 - seen / alone) for alone, seen in zip(rates[False], rates[True])], n=4)
    medians = " | ".join(f"{statistics.median(all_of):,.0f}" for all_of in rates.values())
    return f"| {test} | {medians} | {middle:.1f} ({low:.1f} to {high:.1f}) | {middle / args.often:.2f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("tests", nargs="+", metavar="TEST")
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--often", type=float, default=10)
    args = parser.parse_intermixed_args()
    if args.turns < 2 or args.often <= 0:
        parser.error("quartiles need two turns, and --often must be above 0")
    with contextlib.closing(Cluster(args.binary, SHARDS)) as cluster:
        cluster.load(KEYS, VALUE)
        cluster.gather_leaders()
        cluster.rest()
        print(f"| test | unwatched, a second | watched {args.often:g} times as often | loss, % (quartiles) | loss at the usual rates, % |")
        print("|---|--:|--:|--:|--:|")
        for test in args.tests:
            print(row(args, cluster, test), flush=True)


if __name__ == "__main__":
    main()
