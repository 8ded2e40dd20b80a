"""Count instructions, allocations, system calls and log entries per request, on all three nodes, with valgrind's callgrind.

    python3 -m benches.profiling.instructions before=/path/to/quorate after=target/release/quorate set:64 set:64@all exec2:64 get:64
    python3 -m benches.profiling.instructions set:64:16 --top 60        # also node 1's instructions by function

A test is written TEST:CLIENTS[:PIPELINE][@all], with the names of `quorate bench -t`. Clients are at node 1, or with @all on all nodes. The
leaders are spread in both cases. A transaction counts as one request. A log *record* is a write or a step of a commit; a log *entry* is a
batch of records.

The nodes run many times slower than usual. So what depends on time differs from a normal run: batches have other sizes, and timers weigh
more. Use an otherwise idle machine. The kernel's instructions aren't counted. Needs valgrind (`apt-get install valgrind`).
"""

import argparse
import contextlib
import json
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from benches.harness.beside import Client
from benches.harness.cluster import SHARDS_COMMON, Cluster, bench_command
from benches.harness.peers import VALUE, Figures, Test, metrics, positive, print_head, print_row, servers
from benches.profiling.callgrind import CountedCluster, by_function, totals

TESTS = ["set:64", "set:64@all", "exec2:64", "exec2:64@all", "get:64"]
TEST = re.compile(r"[a-z0-9]+(:[1-9][0-9]*){1,2}(@all)?")
METRICS = {"log records": "quorate_log_entry_requests_sum", "log entries": "quorate_log_entry_requests_count"}
COLUMNS = {"instructions": ",.0f", "on node 1": ",.0f", "allocations": ".1f", "system calls": ".2f", "log records": ".2f", "log entries": ".3f"}
LISTED = re.compile(r"quorate|openraft|mi_malloc|mem(cpy|move)")
TOP = 40
LOAD_SECONDS_MAX = 600


class Load:
    """A `quorate bench` that can pause, so that opening and closing its connections isn't counted. `stack` ends it."""

    def __init__(self, stack: contextlib.ExitStack, args: argparse.Namespace, cluster: Cluster, text: str) -> None:
        test, ports = Test.parse(text.removesuffix("@all")), cluster.ports[::3] if text.endswith("@all") else [cluster.port]
        self.commands = "exec" if test.name.startswith(("exec", "watch")) else "ping|get|set|incr|mset"
        self.nodes = [Client(port) for port in ports]
        self.total = self.answered()
        command = bench_command(args.load, ports, [test.name], test.clients, args.keys, LOAD_SECONDS_MAX, "-P", str(test.pipeline), "-d", str(VALUE))
        self.process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(self.process.kill)

    def answered(self) -> int:
        stats = "".join(node.call("INFO commandstats").decode() for node in self.nodes)
        return sum(map(int, re.findall(rf"cmdstat_(?:{self.commands}):calls=(\d+)", stats)))

    def run(self, requests: int, seconds: int) -> int:
        """Run in steps of `seconds` until at least so many requests are answered. Return their number."""
        before = self.total
        self.process.send_signal(signal.SIGCONT)
        while self.total < before + requests:
            time.sleep(seconds)
            if self.process.poll() is not None:
                raise RuntimeError(f"`quorate bench` has ended before {requests} requests were answered")
            self.total = self.answered()
        self.process.send_signal(signal.SIGSTOP)
        while True:  # some requests are still under way
            time.sleep(0.2)
            earlier, self.total = self.total, self.answered()
            if self.total == earlier:
                return self.total - before

    def finish(self) -> None:
        self.process.send_signal(signal.SIGINT)
        self.process.send_signal(signal.SIGCONT)
        report = self.process.communicate()[0]
        if not report or json.loads(report)["errors"]:
            raise RuntimeError("requests of `quorate bench` have failed")


def logged(cluster: Cluster) -> Figures:
    """Return those METRICS that the build has."""
    nodes = [metrics(port) for port in cluster.ports[2::3]]
    return {column: sum(node[name] for node in nodes) for column, name in METRICS.items() if name in nodes[0]}


def print_functions(profile: Path, requests: float, top: int) -> None:
    listed = [(count, function) for function, count in by_function(profile).items() if LISTED.search(function)]
    for count, function in sorted(listed, reverse=True)[:top]:
        print(f"{count / requests:10.0f}  {function[:150]}")
    print()


def counted(args: argparse.Namespace, cluster: CountedCluster, build: str, text: str) -> Figures:
    with contextlib.ExitStack() as stack:
        load = Load(stack, args, cluster, text)
        load.run(args.requests // 4 + 1, 1)  # valgrind translates the code meanwhile
        before, leaders = logged(cluster), cluster.leaders()
        cluster.control("zero")
        requests = load.run(args.requests, args.seconds)
        profiles = cluster.dump()
        counts = {name: count - before[name] for name, count in logged(cluster).items()}
        load.finish()
    if cluster.leaders() != leaders:
        print(f"Leaders have moved during {text} of {build}, which distorts its counts.\n")
    nodes = [totals(profile) for profile in profiles]
    counts |= {name: sum(node[name] for node in nodes) for name in nodes[0]} | {"on node 1": nodes[0]["instructions"]}
    if args.top:
        print(f"{text} of {build}: instructions of node {args.node} per request, by function with what it calls")
        print_functions(profiles[args.node - 1], requests, args.top)
    return {name: count / requests for name, count in counts.items()} | {"requests": requests}


def print_table(results: dict[str, dict[str, Figures]]) -> None:
    def cell(figures: Figures, first: Figures, column: str) -> str:
        if column not in figures:
            return ""
        ratio = f" ({figures[column] / first[column]:.2f} ×)" if figures is not first and first.get(column) else ""
        return format(figures[column], COLUMNS[column]) + ratio

    print_head("per request, on three nodes", "build", *COLUMNS, "requests counted")
    for test, builds in results.items():
        for build, figures in builds.items():
            print_row(test, build, *(cell(figures, next(iter(builds.values())), column) for column in COLUMNS), f"{figures['requests']:,}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", nargs="*", metavar="NAME=BINARY or TEST", help=f"default tests: {' '.join(TESTS)}")
    parser.add_argument("--binary", default="target/release/quorate", help="the build, if none is named")
    parser.add_argument("--load", metavar="PATH", help="the build whose `quorate bench` puts the load on; the last one by default")
    parser.add_argument("--shards", type=positive, default=SHARDS_COMMON)
    parser.add_argument("--keys", type=positive, default=2000)
    parser.add_argument("--requests", type=positive, default=1000, help="count at least this many in each test (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=3, help="and at least this long (default: %(default)s)")
    parser.add_argument("--top", type=int, help=f"list this many functions; by default {TOP} for one test of one build, and else none")
    parser.add_argument("--node", type=int, choices=[1, 2, 3], default=1, help="whose functions are listed")
    args = parser.parse_intermixed_args()
    builds = dict(what.split("=", 1) for what in args.what if "=" in what) or {Path(args.binary).name: args.binary}
    tests = [what for what in args.what if "=" not in what] or TESTS
    args.load = args.load or list(builds.values())[-1]
    if args.top is None:
        args.top = TOP if len(builds) == len(tests) == 1 else 0
    for test in tests:
        if not TEST.fullmatch(test):
            parser.error(f"{test!r} is neither NAME=BINARY nor TEST:CLIENTS[:PIPELINE][@all]")
    for program in (*builds.values(), args.load, "valgrind", "vgdb"):
        if not shutil.which(program):
            parser.error(f"{program} is no program that can be run")
    results: dict[str, dict[str, Figures]] = {test: {} for test in tests}
    for build, binary in builds.items():
        with servers() as stack:
            cluster = stack.enter_context(contextlib.closing(CountedCluster(binary, args.shards)))
            cluster.load(args.keys, VALUE)
            cluster.start_counting()
            for test, found in results.items():
                print(f"counting {test} of {build}", file=sys.stderr)
                found[build] = counted(args, cluster, build, test)
    print_table(results)


if __name__ == "__main__":
    main()
