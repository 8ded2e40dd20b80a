"""Measure applications beside Redis: job queues, rate limiters, locks and scripts, by the libraries that people use.

    python3 -m benches.clients.applications here=target/release/quorate [--spread] [--turns 3] [--jobs 1000] [--seconds 3] [--tests bullmq locks]
    python3 -m benches.clients.applications before=/path/to/quorate after=/path/to/quorate other=127.0.0.1:7001,127.0.0.1:7002

A target is a binary, of which `quorate dev` runs, or the addresses of a server that already runs; its data isn't removed afterwards. Redis
runs with `--appendonly yes --appendfsync always`, so that its writes are on the disk before the reply, as Quorate's are. All servers run
during the whole time, and take turns. Clients use the first address, or with --spread all of them.

Prints medians, and the ratio to Redis in the same turn with the least and the greatest. The last column compares with `SET` on the same
server. Needs redis-benchmark, node with npm, and for their tests the packages `celery[redis]`
and `rq`.
"""

import argparse
import contextlib
import csv
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from benches.clients import python_jobs
from benches.harness.beside import redis_server
from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import in_order
from support.npm import install
from support.ports import free_base_port

HERE = pathlib.Path(__file__).resolve().parent
NODES = 3
TESTS = ["commands", "limiters", "locks", "shards", "mixed", "fairness", "shared", "waiters", "bullmq", "rq", "celery"]
DURABLE = ["--appendonly", "yes", "--appendfsync", "always"]
START_SECONDS = 60

CLIENTS, JOBS = 64, 1000
INCR = "return redis.call('INCR', KEYS[1])"
COMMANDS = {
    "SET": ["SET", "key:__rand_int__", "v" * 100],
    "EVAL of one INCR: one key": ["EVAL", INCR, "1", "count"],
    "EVAL of one INCR: random keys": ["EVAL", INCR, "1", "count:__rand_int__"],
}

Rates = dict[str, float]  # what was done, and how often a second


@contextlib.contextmanager
def dev(binary: str) -> Iterator[list[str]]:
    """Run `quorate dev` and return the addresses of its nodes."""
    base = free_base_port(NODES)
    ports = range(base, base + NODES)
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "wb") as log:
        command = [binary, "dev", "--base-port", str(base), "--data-dir", f"{folder}/data"]
        server = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            end = time.monotonic() + START_SECONDS
            while not all(Cluster.try_set(port, probe) for port in ports for probe in range(8)):
                if server.poll() is not None or time.monotonic() > end:
                    raise RuntimeError(f"{binary} does not start:\n{pathlib.Path(log.name).read_text()}")
                time.sleep(0.05)
            yield [f"127.0.0.1:{port}" for port in ports]
        finally:
            server.terminate()
            server.wait()


def requests(command: list[str], count: int, addresses: list[str]) -> float:
    """Send a command about `count` times by redis-benchmark, and return how many were answered a second."""
    running = []
    for address in addresses:
        host, _, port = address.partition(":")
        each = ["-c", str(CLIENTS // len(addresses)), "-n", str(count // len(addresses))]
        call = ["redis-benchmark", "-h", host, "-p", port, *each, "-r", "100000", "--csv", *command]
        running.append(subprocess.Popen(call, stdout=subprocess.PIPE, text=True))
    return sum(float(list(csv.reader(one.communicate()[0].splitlines()))[-1][1]) for one in running)


class Bench:
    def __init__(self, args: argparse.Namespace, folder: str) -> None:
        self.args, self.folder = args, folder
        self.node, self.env = install(folder, "bullmq@6", "ioredis@5")

    def measured(self, test: str, addresses: list[str]) -> Rates:
        if test == "commands":
            # The first requests are few and tell how many take the wanted time.
            return {
                what: requests(command, int(requests(command, 100 * CLIENTS, addresses) * self.args.seconds), addresses)
                for what, command in COMMANDS.items()
            }
        if test in ("rq", "celery"):
            added, run = python_jobs.rates(getattr(python_jobs, test), addresses, self.args.jobs)
            name = {"rq": "RQ", "celery": "Celery"}[test]
            return {f"{name}: add": added, f"{name}: process": run}
        command = [self.node, str(HERE / "applications.mjs"), test, str(self.args.jobs), str(self.args.seconds), *addresses]
        done = subprocess.run(command, cwd=self.folder, env=self.env, check=True, stdout=subprocess.PIPE, text=True)
        rates: Rates = json.loads(done.stdout)
        return rates

    def turns(self, targets: dict[str, list[str]]) -> list[dict[str, Rates]]:
        """Return the rates of each target, for each turn."""
        turns = []
        for turn in range(self.args.turns):
            rates: dict[str, Rates] = {name: {} for name in targets}
            for test in self.args.tests:
                for name, addresses in in_order(list(targets.items()), turn):
                    rates[name] |= self.measured(test, addresses if self.args.spread else addresses[:1])
            turns.append(rates)
            print(f"turn {turn + 1} of {self.args.turns} is over", file=sys.stderr)
        return turns


def target(text: str) -> tuple[str, str]:
    name, _, what = text.partition("=")
    if not name or not what or name == "redis":
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=BINARY or NAME=HOST:PORT, with another name than redis")
    return name, what


def show(turns: list[dict[str, Rates]]) -> None:
    print("| what | server | a second | × Redis | × its `SET` |\n|---|---|--:|--:|--:|")
    for what in turns[0]["redis"]:
        for name in turns[0]:
            rate = statistics.median(turn[name][what] for turn in turns)
            ratios = [turn[name][what] / turn["redis"][what] for turn in turns]
            beside = "" if name == "redis" else f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            sets = [turn[name][what] / turn[name]["SET"] for turn in turns if "SET" in turn[name]]
            print(f"| {what} | {name} | {rate:,.0f} | {beside} | {f'{statistics.median(sets):.2f}' if sets else ''} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("targets", nargs="+", type=target, metavar="NAME=BINARY or NAME=HOST:PORT[,HOST:PORT…]")
    parser.add_argument("--spread", action="store_true", help="spread the clients over all nodes")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=JOBS, help="jobs of each library and turn")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each test without jobs")
    parser.add_argument("--tests", nargs="+", choices=TESTS, default=TESTS)
    args = parser.parse_args()
    with contextlib.ExitStack() as running:
        bench = Bench(args, running.enter_context(tempfile.TemporaryDirectory()))
        targets = {"redis": [f"127.0.0.1:{running.enter_context(redis_server(free_ports(1)[0], *DURABLE))}"]}
        for name, what in args.targets:
            targets[name] = what.split(",") if ":" in what else running.enter_context(dev(what))
        turns = bench.turns(targets)
    show(turns)


if __name__ == "__main__":
    main()
