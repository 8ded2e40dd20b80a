"""Helpers for the benchmarks that compare servers: start Quorate and its peers with the same keys, and measure them in turns."""

import argparse
import contextlib
import ctypes
import http.client
import os
import signal
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from benches.harness.beside import Client, redis_server
from benches.harness.cluster import CLIENTS_COMMON, READS, Cluster, Shards, bench_at, free_ports, load

KEYS, VALUE = 100_000, 100
TIMEOUT_SECONDS = 60
SYNCING = ("--appendonly", "yes", "--appendfsync", "always")
LIBC = ctypes.CDLL(None)

Figures = dict[str, float]
# Passes the connections to each port on to its target.
Links = Callable[[dict[int, int]], contextlib.AbstractContextManager[None]]


class Target(NamedTuple):
    """Running servers, and how `quorate bench` is to use them."""

    ports: list[int]
    options: tuple[str, ...] = ()
    cluster: Cluster | None = None


class Test(NamedTuple):
    """A test of `quorate bench -t`."""

    name: str
    clients: int
    pipeline: int = 1

    @staticmethod
    def parse(text: str) -> Test:
        """Read TEST:CLIENTS[:PIPELINE]."""
        name, clients, *depth = text.split(":")
        return Test(name, int(clients), int(depth[0]) if depth else 1)


class Run(NamedTuple):
    target: Target
    test: Test
    # Reads counters that only grow. The figures have, under the same names, how much they grew per request.
    counters: Callable[[Cluster], Figures] | None = None


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise TimeoutError(f"not in {TIMEOUT_SECONDS} s: {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def servers() -> Iterator[contextlib.ExitStack]:
    """Return a stack that ends its servers after `kill`, too."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        yield stack


def server(program: list[str], port: int, *options: str) -> contextlib.AbstractContextManager[int]:
    return redis_server(port, "--bind", "127.0.0.1", *options, program=program)


def start_single(stack: contextlib.ExitStack, program: list[str], *options: str) -> Target:
    """Start one Redis or Valkey, and set the keys."""
    port = stack.enter_context(server(program, free_ports(1)[0], *options))
    load(port, KEYS, VALUE)
    return Target([port])


def start_replicated(stack: contextlib.ExitStack, program: list[str], links: Links | None = None) -> Target:
    """Start a primary and two replicas that sync every write, and return when they have the keys. Clients use `WAITAOF 1 1`."""
    primary, link, *replicas = free_ports(4)
    stack.enter_context(server(program, primary, *SYNCING, "--repl-diskless-sync-delay", "0"))
    if links:
        stack.enter_context(links({link: primary}))
    for port in replicas:
        stack.enter_context(server(program, port, *SYNCING, "--replicaof", "127.0.0.1", str(link if links else primary)))
    load(primary, KEYS, VALUE)
    client = Client(primary)
    wait_until("both replicas have synced", lambda: client.pipeline(["SET ready 1", "WAITAOF 1 2 1000"])[1] == b":1\r\n:2\r\n")
    return Target([primary], ("--waitaof",))


def start_quorate(
    stack: contextlib.ExitStack,
    binary: str,
    shards: Shards,
    threads: int = 0,
    *,
    nodes: int = 3,
    keys: int = KEYS,
    clients: int = CLIENTS_COMMON,
    is_spread: bool = False,
    edit: Callable[[str], str] = str,
    reads: str = READS,
) -> Target:
    """Start a cluster, set the keys, and write until the leaders have settled. Clients use node 1, or all nodes if `is_spread`."""
    cluster = stack.enter_context(contextlib.closing(Cluster(binary, shards, threads, ports=free_ports(3 * nodes), edit=edit, reads=reads)))
    cluster.load(keys, VALUE)
    ports = cluster.ports[::3] if is_spread else [cluster.port]
    cluster.settle_leaders(lambda: bench_at(binary, ports, ["set"], clients, keys, 1))
    return Target(ports, cluster=cluster)


def processor_us(pid: int) -> float:
    """Return the processor time that a process has used, in user and kernel mode."""
    # /proc counts in steps of 10 ms, which is too coarse for a short measurement.
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"process {pid}: {os.strerror(error)}")
    return time.clock_gettime_ns(clock.value) / 1e3


def metrics(port: int) -> Figures:
    """Return the samples of a node's /metrics, by their names with labels."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    samples = (line.rpartition(" ") for line in lines if line and not line.startswith("#"))
    return {name: float(value) for name, _, value in samples}


def measured(binary: str, run: Run, seconds: int, keys: int) -> Figures:
    """Return `rate` and `p50_ms`. For Quorate, also the run's counters and these:

    - `processor_us`, `node_1_us` and `busiest_node_us`: processor time per request, of all nodes and of one.
    - `shards` and `led_by_node_1`: how many shards there are at the end, and how many that node leads.
    """
    cluster, test = run.target.cluster, run.test

    def counted() -> Figures:
        if not cluster:
            return {}
        times = {f"node_{at + 1}_us": processor_us(node.pid) for at, node in enumerate(cluster.nodes)}
        return times | (run.counters(cluster) if run.counters else {})

    before = counted()
    options = ("-P", str(test.pipeline), "-d", str(VALUE), *run.target.options)
    [result] = bench_at(binary, run.target.ports, [test.name], test.clients, keys, seconds, *options)
    # `quorate bench` warms up for one second, presumably at the same rate, before it counts.
    requests = result["per_second"] * (seconds + 1)
    figures = {name: (count - before.get(name, 0)) / requests for name, count in counted().items()}
    if cluster:
        times = [figures[f"node_{node}_us"] for node in cluster.numbers]
        leaders = list(cluster.leaders().values())
        figures |= {"processor_us": sum(times), "busiest_node_us": max(times), "shards": len(leaders), "led_by_node_1": leaders.count(1)}
    return figures | {"rate": result["per_second"], "p50_ms": result["p50_us"] / 1e3}


def in_order[T](runs: list[T], turn: int) -> list[T]:
    """Reverse the order in every other turn, because a server may do better or worse after another one."""
    return runs[::-1] if turn % 2 else runs


def in_turns(binary: str, rows: list[list[Run]], turns: int, seconds: int, keys: int = KEYS) -> list[list[list[Figures]]]:
    """Measure the runs of each row right after one another, since a machine's speed changes within minutes.

    `binary` puts the load on. Returns the figures by row, run and turn.
    """
    for cluster in {run.target.cluster for row in rows for run in row}:
        if cluster:
            cluster.rest()
    figures: list[list[list[Figures]]] = [[[] for _ in row] for row in rows]
    for turn in range(turns):
        print(f"turn {turn + 1} of {turns}", file=sys.stderr)
        for row, found in zip(rows, figures):
            for run, earlier in in_order(list(zip(row, found)), turn):
                earlier.append(measured(binary, run, seconds, keys))
    return figures


def median(turns: list[Figures], field: str) -> float:
    return statistics.median(figures[field] for figures in turns)


def ratios(turns: list[Figures], others: list[Figures], field: str) -> list[float]:
    """Return the ratio within each turn."""
    return [mine[field] / other[field] for mine, other in zip(turns, others)]


def with_range(values: list[float]) -> str:
    """Format the median, the least and the greatest."""
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def print_row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def print_head(first: str, *columns: str) -> None:
    print_row(first, *columns)
    print("|---|" + "--:|" * len(columns))


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is no whole number above 0")
    return int(text)


def add_reads_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--reads", choices=["local", "lease", "index"], default=READS, help="the read mode (default: %(default)s, which 0.1.0 lacks)")


def add_turn_options(parser: argparse.ArgumentParser, turns: int, seconds: int) -> None:
    parser.add_argument("--turns", type=positive, default=turns, help="how often each figure is measured (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=seconds, help="of each measurement, after 1 s of warm-up (default: %(default)s)")
