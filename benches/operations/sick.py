"""Measure what clients notice when a node or link is sick instead of dead, beside etcd.

    python3 -m benches.operations.sick target/release/quorate [--etcd etcd] [--faults cut hang] [--draw docs/sick.svg]
    python3 -m benches.operations.sick target/release/quorate --false-alarms 10

Faults need root, unshare, ip, iptables, strace and /dev/net/tun. benches/README.md explains them and the table.
"""

import argparse
import collections
import contextlib
import importlib.util
import itertools
import json
import math
import os
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import NamedTuple, TypedDict

from benches.harness.cluster import SHARDS_COMMON, START_SECONDS, Cluster, bench_at
from benches.harness.network import ISOLATED, LINK_FAULTS, NODES, Network
from benches.harness.patients import FAILURES, TIMEOUT, Etcd, Patient, Quorate, complaint
from benches.harness.peers import positive, servers
from benches.operations.elections import KEYS, LOAD_SECONDS, LOADS

FAULTS = {
    "cut": "cut link",
    "hang": "hung disk",
    "throttle": "throttled node",
    "delay": "80 ms link",
    "loss": "20 % packet loss",
    "crashloop": "crash loop",
    "far": "node 30 ms away",
    "flap": "flapping node",
}
SERVERS = {"quorate": "Quorate", "etcd": "etcd"}
# In seconds. The last two count from the start of the fault.
WARM_UP, BEFORE, SETTLED, END = 6, 8, 30, 40
WRITE_PAUSE, READ_PAUSE, PROBE_PAUSE = 0.05, 0.1, 0.25
# Above the 100 ms at which a node calls its disk slow.
SLOW_SYNC_MS = 150


class Request(NamedTuple):
    """With all its repetitions. One that never succeeds ends with the run."""

    begin: float
    end: float
    command: str


class Result(TypedDict):
    """Of one case. An infinite time is above SETTLED, or lasted until the end."""

    writable: float
    before_ms: float
    after_ms: float
    named: float
    # For each second, the median write at the slowest healthy node in ms.
    curve: list[float]


def median_ms(writes: list[Request], since: float, until: float) -> float:
    """Return the median of the single-key writes that were under way in this time, or else the time of the MSET that held them up."""
    within = [write for write in writes if write.end >= since and write.begin < until]
    times = [write.end - write.begin for write in [write for write in within if write.command == "SET"] or within]
    return 1000 * statistics.median(times) if times else math.nan


class Case:
    """One fault of one server."""

    def __init__(self, patient: Patient, network: Network, fault: str) -> None:
        self.patient, self.network, self.fault = patient, network, fault
        self.begin = self.end = math.inf
        self.kills: list[float] = []

    def goes_on(self) -> bool:
        return time.monotonic() < self.end

    def send(self, node: int, commands: list[list[str]], pause: float) -> list[Request]:
        """Send the commands in turn, each until it succeeds. Pauses are random, so that they don't fall in step with a fault."""
        done: list[Request] = []
        begin = time.monotonic()
        while self.goes_on():
            try:
                with self.patient.connect(node) as call:
                    while self.goes_on():
                        command = commands[len(done) % len(commands)]
                        call(command)
                        done.append(Request(begin, time.monotonic(), command[0]))
                        time.sleep(random.uniform(0, 2 * pause))
                        begin = time.monotonic()
            except FAILURES:
                time.sleep(pause)
        return [*done, Request(begin, time.monotonic(), commands[len(done) % len(commands)][0])]

    def probe(self, node: int) -> list[float]:
        """Return the times at which a node was ready."""
        times = []
        while self.goes_on():
            if self.patient.is_ready(node):
                times.append(time.monotonic())
            time.sleep(PROBE_PAUSE)
        return times

    def named(self, asked: int, sentence: str) -> float:
        while self.goes_on():
            if sentence in self.patient.status(asked):
                return time.monotonic() - self.begin
            time.sleep(1)
        return math.inf

    def apply(self, node: int, other: int) -> None:
        """Keep the fault up until the end."""
        nodes, tracer = self.patient.nodes, None
        if self.fault in LINK_FAULTS:
            self.network.spoil(self.fault, node, other)
        elif self.fault == "hang":
            hold = ["-e", "trace=fsync,fdatasync", "-e", f"inject=fsync,fdatasync:delay_enter={2 * END}s"]
            tracer = subprocess.Popen(["strace", "-fqq", "-o", os.devnull, *hold, "-p", str(nodes[node].pid)])
        elif self.fault == "far":
            self.change_links(self.network.spoil, "delay", node)
        while self.goes_on():
            if tracer and tracer.poll():
                raise RuntimeError("strace can't hold the node's syncs; see its message above")
            if self.fault == "throttle":
                nodes[node].send_signal(signal.SIGSTOP)
                time.sleep(0.2)
                nodes[node].send_signal(signal.SIGCONT)
            elif self.fault == "flap" and 10 * len(self.kills) <= time.monotonic() - self.begin:
                self.kills.append(time.monotonic())
                self.change_links(self.network.spoil, "cut", node)
                time.sleep(2)
                self.change_links(self.network.mend, "cut", node)
            elif self.fault == "crashloop" and 7 * len(self.kills) <= time.monotonic() - self.begin:
                self.kills.append(time.monotonic())
                nodes[node].kill()
                nodes[node].wait()
                time.sleep(1)
                nodes[node] = self.patient.launched(node)
            time.sleep(0.1)

    def change_links(self, change: Callable[[str, int, int], None], fault: str, node: int) -> None:
        for peer in NODES:
            if peer != node:
                change(fault, node, peer)

    def writable(self, writes: list[Request], ready: list[float] | None) -> float:
        """Return how long after the fault a node's writes last stalled. With `ready`, only these times count."""
        worst = 0.0
        for begin, end, _ in writes:
            times = [begin, end] if ready is None else [at for at in ready if begin + PROBE_PAUSE <= at <= end]
            if times and times[-1] - times[0] > TIMEOUT:
                since = max([self.begin, *(kill for kill in self.kills if kill < begin + TIMEOUT)])
                worst = max(worst, math.inf if times[-1] > min(since + SETTLED, self.end - TIMEOUT) else times[-1] - since)
        return worst

    def run(self) -> Result:
        keys = {node: self.patient.keys(f"written{node}:") for node in NODES}
        gets = [["GET", key] for key in self.patient.keys("read")]
        sets = {n: [*(["SET", key, "v"] for key in keys[n]), ["MSET", *(word for key in keys[n] for word in (key, "v"))]] for n in NODES}
        is_link = self.fault in LINK_FAULTS
        with ThreadPoolExecutor(3 * len(NODES) + 1) as threads:
            try:
                writers = {node: threads.submit(self.send, node, sets[node], WRITE_PAUSE) for node in NODES}
                readers = [threads.submit(self.send, node, gets, READ_PAUSE) for node in NODES]
                probes = {node: threads.submit(self.probe, node) for node in NODES}
                time.sleep(WARM_UP + BEFORE)
                leader = self.patient.leader()
                other, third = (node for node in NODES if node != leader)
                self.begin, self.end = time.monotonic(), time.monotonic() + END
                sentence = f"link between node {min(leader, other)} and node {max(leader, other)}" if is_link else f"Node {leader} is sick"
                named = threads.submit(self.named, third, sentence)
                self.apply(leader, other)
            finally:
                self.end = min(self.end, time.monotonic())
        if any(len(client.result()) == 1 for client in [*readers, *writers.values()]):
            raise RuntimeError("a client was never served, not even before the fault")
        hit = other if is_link else leader
        writes, ready = {node: writers[node].result() for node in NODES}, probes[hit].result()
        healthy = [writes[node] for node in NODES if node != hit or (is_link and max(ready) > self.begin + SETTLED)]
        medians = [(median_ms(own, self.begin - BEFORE, self.begin), median_ms(own, self.begin + SETTLED, self.end)) for own in healthy]
        before, after = max(medians, key=lambda pair: pair[1] / pair[0])
        return Result(
            writable=max(self.writable(writes[node], ready if node == hit else None) for node in NODES),
            before_ms=before,
            after_ms=after,
            named=named.result(),
            curve=[max(median_ms(own, self.begin + at, self.begin + at + 1) for own in healthy) for at in range(-BEFORE, END)],
        )


def run_case(program: str, server: str, fault: str, folder: pathlib.Path) -> Result:
    """Run inside the namespaces, whose end stops all processes."""
    network = Network(15 if fault == "far" else 40)
    patient = Quorate(program, folder) if server == "quorate" else Etcd(program, folder)
    end = time.monotonic() + START_SECONDS
    for node in NODES:
        while not patient.is_ready(node):
            if time.monotonic() > end or patient.nodes[node].poll() is not None:
                raise RuntimeError(f"node {node} does not serve:\n{(folder / f'{node}.log').read_text()}")
            time.sleep(PROBE_PAUSE)
    return Case(patient, network, fault).run()


def measure(args: argparse.Namespace, fault: str, server: str) -> Result:
    with tempfile.TemporaryDirectory(prefix="quorate-sick.") as folder:
        program = args.binary if server == "quorate" else args.etcd
        command = [*ISOLATED, sys.executable, "-m", "benches.operations.sick", program, "--case", server, fault, folder]
        done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
        if args.logs:
            args.logs.mkdir(parents=True, exist_ok=True)
            for log in pathlib.Path(folder).glob("*.log"):
                shutil.copy(log, args.logs / f"{server}-{fault}-{log.name}")
    done.check_returncode()
    result: Result = json.loads(done.stdout)
    return result


def row(fault: str, server: str, result: Result) -> str:
    def seconds(took: float) -> str:
        return f"over {SETTLED} s" if math.isinf(took) else f"{took:.1f} s" if took else "under 1 s"

    before, after = result["before_ms"], result["after_ms"]
    median = "stalled | –" if after > 1000 * (END - SETTLED) else f"{after:.1f} ms | {after / before:.1f}"
    named = seconds(result["named"]) if server == "quorate" and fault != "far" else "–"
    return f"| {FAULTS[fault]} | {SERVERS[server]} | {seconds(result['writable'])} | {before:.1f} ms | {median} | {named} |"


def draw(results: dict[tuple[str, str], Result], faults: list[str], path: str) -> None:
    import matplotlib

    matplotlib.use("svg")
    matplotlib.rcParams.update({"svg.hashsalt": "quorate", "svg.fonttype": "none"})
    from matplotlib import pyplot

    rows = math.ceil(len(faults) / 3)
    figure, grid = pyplot.subplots(rows, min(3, len(faults)), figsize=(9, 0.6 + 2.2 * rows), sharex=True, sharey=True, squeeze=False, layout="constrained")
    for (fault, server), result in results.items():
        axes = grid.flat[faults.index(fault)]
        axes.plot(range(-BEFORE, END), result["curve"], label=SERVERS[server])
        axes.set(title=FAULTS[fault], yscale="log")
        axes.yaxis.set_major_formatter("{x:g}")
        axes.minorticks_off()
        axes.grid(alpha=0.3)
    for unused in grid.flat[len(faults) :]:
        unused.set_visible(False)
    grid.flat[0].legend(fontsize="small")
    figure.supxlabel("seconds since the fault began", fontsize="medium")
    figure.supylabel("median write in ms", fontsize="medium")
    figure.savefig(path, metadata={"Date": None})


class SlowDisks(Cluster):
    def launched(self, node: int, under: Iterable[str] = ()) -> subprocess.Popen[bytes]:
        source, library = pathlib.Path(__file__).resolve().parents[1] / "speed/slowsync.c", self.dir / "slowsync.so"
        if not library.exists():
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        return super().launched(node, ["env", f"LD_PRELOAD={library}", f"SYNC_US={1000 * SLOW_SYNC_MS}", *under])


def false_alarms(name: str, cluster: Cluster, minutes: int) -> bool:
    """Print a row of the table, and return whether all went well."""
    unready: collections.Counter[int] = collections.Counter()
    saving: list[bool] = []
    failed, end = 0, time.monotonic() + 60 * minutes
    with ThreadPoolExecutor(1) as thread:
        for test in itertools.cycle(LOADS):
            exited = sum(node.poll() is not None for node in cluster.nodes)
            if exited or time.monotonic() > end:
                break
            load = thread.submit(bench_at, cluster.binary, cluster.ports[::3], [test.name], test.clients, KEYS, LOAD_SECONDS, "-P", str(test.pipeline))
            while wait([load], PROBE_PAUSE).not_done:
                for node, port in enumerate(cluster.ports[2::3], 1):
                    if (why := complaint("127.0.0.1", port, "/health/ready")) is not None:
                        unready[node] += 1
                        print(f"{test}: node {node} is unready: {why.strip()}", file=sys.stderr)
                with contextlib.suppress(OSError, ValueError):  # The probes count a node that doesn't answer.
                    saving.append(any(map(cluster.saves, cluster.numbers)))
            if error := load.exception():
                failed += 1
                print(error, file=sys.stderr)
    print(f"| {name} | {exited} | {len(unready)} | {unready.total()} | {failed} | {sum(saving) / max(1, len(saving)):.0%} |", flush=True)
    return not (exited or unready or failed)


def count_false_alarms(binary: str, minutes: int) -> bool:
    print(f"| {minutes} min of full load | nodes that exit | nodes that turn unready | failed probes | failed loads | time with snapshots |\n|---|{'--:|' * 5}")
    passed = True
    for name, kind in (("normal disks", Cluster), (f"all syncs {SLOW_SYNC_MS} ms slower", SlowDisks)):
        with servers() as stack:
            passed &= false_alarms(name, stack.enter_context(contextlib.closing(kind(binary, SHARDS_COMMON))), minutes)
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--etcd", metavar="PROGRAM", help="etcd 3.4 or later")
    parser.add_argument("--faults", nargs="+", choices=list(FAULTS), default=list(FAULTS), help="default: all")
    parser.add_argument("--servers", nargs="+", choices=list(SERVERS), help="default: all whose programs are given")
    parser.add_argument("--jobs", type=positive, default=3, help="cases that run side by side, for a minute each (default: %(default)s)")
    parser.add_argument("--draw", metavar="SVG", help="plot latency over time; needs matplotlib")
    parser.add_argument("--logs", metavar="FOLDER", type=pathlib.Path, help="keep the nodes' logs of each case here")
    parser.add_argument("--false-alarms", metavar="MINUTES", type=positive, help="apply no fault, and count nodes that exit or turn unready under full load")
    parser.add_argument("--case", nargs=3, help=argparse.SUPPRESS)
    args = parser.parse_args()
    chosen = args.servers or (list(SERVERS) if args.etcd else ["quorate"])
    if "etcd" in chosen and not args.etcd:
        parser.error("--servers etcd needs --etcd PROGRAM")
    for program in [args.binary, args.etcd, *(["cc"] if args.false_alarms else ["unshare", "ip", "iptables", "strace"])]:
        if program and not shutil.which(program):
            parser.error(f"{program} is no program that can be run")
    if args.draw and not importlib.util.find_spec("matplotlib"):
        parser.error("--draw needs matplotlib: pip install matplotlib")
    if args.false_alarms:
        return 0 if count_false_alarms(args.binary, args.false_alarms) else 1
    if args.case:
        print(json.dumps(run_case(args.binary, args.case[0], args.case[1], pathlib.Path(args.case[2]))))
        return 0
    print(f"| fault | server | all keys writable after | median write before | after {SETTLED} s | ratio | culprit named after |\n|---|---|{'--:|' * 5}")
    cases, results = list(itertools.product(args.faults, chosen)), {}
    with ThreadPoolExecutor(args.jobs) as threads:
        for case, result in zip(cases, threads.map(lambda case: measure(args, *case), cases), strict=True):
            results[case] = result
            print(row(*case, result), flush=True)
    if args.draw:
        draw(results, args.faults, args.draw)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
