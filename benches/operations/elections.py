"""Count the elections in a healthy cluster under full load, while its nodes write snapshots. There should be none.

    python3 -m benches.operations.elections target/release/quorate [--minutes 10] [--threads 2]

Clients use all three nodes, and change between writes, transactions, pipelines and reads under leases. Leaders don't follow the writes, so
no handover is planned. Exits with 1 after an election or a failed request, or if no snapshot was seen.
"""

import argparse
import itertools
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait

from benches.harness.cluster import SHARDS_COMMON, Cluster, bench_at
from benches.harness.peers import Test, positive, servers, start_quorate

KEYS = 500_000
LOADS = [Test("set", 256), Test("exec2", 64), Test("mixed", 192), Test("set", 64, 16)]
LOAD_SECONDS = 14
POLL_SECONDS = 0.5


def terms(cluster: Cluster) -> int:
    """Return the sum of all groups' terms, which each election raises."""
    highest: dict[str, int] = {}
    for node in cluster.numbers:
        groups = cluster.groups(node)
        if not groups:
            raise RuntimeError(f"node {node} doesn't answer")
        for group in groups:
            highest[group["group"]] = max(highest.get(group["group"], 0), group["term"])
    return sum(highest.values())


def run(args: argparse.Namespace, cluster: Cluster) -> bool:
    """Print a line for each load, and return whether all went well."""
    before, end = terms(cluster), time.monotonic() + 60 * args.minutes
    saving: list[bool] = []
    with ThreadPoolExecutor(1) as thread:
        for test in itertools.takewhile(lambda _: time.monotonic() < end, itertools.cycle(LOADS)):
            options = ("-P", str(test.pipeline))
            load = thread.submit(bench_at, args.binary, cluster.ports[::3], [test.name], test.clients, KEYS, LOAD_SECONDS, *options)
            while wait([load], POLL_SECONDS).not_done:
                saving.append(any(map(cluster.saves, cluster.numbers)))
            print(f"{test}: {load.result()[0]['per_second']:,.0f} a second; {terms(cluster) - before} elections so far", flush=True)
    elections = terms(cluster) - before
    print(f"{elections} elections in {args.minutes} minutes. Snapshots were being written for {sum(saving) / len(saving):.0%} of the time.")
    return elections == 0 and any(saving)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--minutes", type=positive, default=10)
    parser.add_argument("--threads", type=positive, default=0, help="of each node; by default, they share the processors")
    args = parser.parse_args()
    if not shutil.which(args.binary):
        parser.error(f"{args.binary} is no program that can be run")

    def edit(text: str) -> str:
        return text.replace("[cluster]\n", '[cluster]\nleaders = "spread"\n')

    with servers() as stack:
        cluster = start_quorate(stack, args.binary, SHARDS_COMMON, args.threads, keys=KEYS, is_spread=True, edit=edit).cluster
        assert cluster
        return 0 if run(args, cluster) else 1


if __name__ == "__main__":
    raise SystemExit(main())
