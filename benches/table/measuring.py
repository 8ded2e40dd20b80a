"""Starts the servers that the chosen rows need, and measures them in turns."""

import argparse
import contextlib
import functools
import pathlib
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from benches.clients.applications import JOBS, Bench
from benches.harness.cluster import READS, Cluster, Shards, bench_at
from benches.harness.peers import KEYS, SYNCING, VALUE, Figures, Run, Target, Test, in_order, measured, servers, start_replicated, start_single
from benches.speed.cloud import Cloud, SlowCluster
from benches.table.bare import start_bare
from benches.table.rows import CLUSTERS, SHARDS, Program, Row, Server
from benches.table.small_transaction import cost_of_shards

# Enough to draw the leaders. All clusters settle at once, and leaders avoid a busy node.
SETTLING_CLIENTS = 12

Results = dict[Server, list[Figures]]  # of a row, by turn


class Setup(NamedTuple):
    """Clients on all nodes get their own cluster, since its leaders settle differently."""

    server: Server
    is_spread: bool = False


class Cell(NamedTuple):
    """One measurement of some work. Rows with the same work share those that are equal."""

    setup: Setup
    is_across: bool = False


def cells_of(row: Row, absent: set[Server]) -> list[Cell]:
    present = [server for server in (Server.BEFORE, Server.QUORATE, *row.beside) if server not in absent]
    return [Cell(Setup(server, row.is_spread), row.is_across) if server in CLUSTERS else Cell(Setup(server)) for server in present]


class Stage:
    """Servers that run at the same time, all with a cloud's delays or all without. `stack` ends them."""

    def __init__(self, args: argparse.Namespace, stack: contextlib.ExitStack, rows: list[Row], absent: set[Server]) -> None:
        self.args, self.stack = args, stack
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-headline."))
        self.cloud = Cloud(pathlib.Path(folder)) if rows[0].is_cloud else None
        if any(row.work == Program.BULLMQ for row in rows):
            self.applications = Bench(argparse.Namespace(jobs=JOBS * args.seconds, seconds=args.seconds), folder)
        setups = dict.fromkeys(cell.setup for row in rows if row.work != Program.SMALL_TRANSACTION for cell in cells_of(row, absent))
        self.targets = {setup: self.start(setup) for setup in setups}
        self.settle(list(setups))

    def start_cluster(self, stack: contextlib.ExitStack, server: Server) -> Cluster:
        binary = self.args.before if server == Server.BEFORE else self.args.binary
        shards: Shards = "auto" if server == Server.AUTO else SHARDS
        if self.cloud:
            return SlowCluster(stack, self.cloud, binary, READS, shards, self.args.threads)
        return stack.enter_context(contextlib.closing(Cluster(binary, shards, self.args.threads)))

    def start(self, setup: Setup) -> Target:
        if setup.server in CLUSTERS:
            cluster = self.start_cluster(self.stack, setup.server)
            cluster.load(KEYS, VALUE)
            return Target(cluster.ports[::3] if setup.is_spread else [cluster.port], cluster=cluster)
        if setup.server == Server.LIMIT:
            return start_bare(self.stack, self.cloud)
        if setup.server == Server.WAITAOF:
            return start_replicated(self.stack, [self.args.valkey])
        return start_single(self.stack, [self.args.valkey], *(SYNCING if setup.server == Server.SYNCED else ()))

    def settle(self, setups: list[Setup]) -> None:
        def settle_one(target: Target) -> None:
            if target.cluster:
                target.cluster.settle_leaders(functools.partial(bench_at, self.args.load, target.ports, ["set"], SETTLING_CLIENTS, KEYS, 1))

        with ThreadPoolExecutor(len(setups) or 1) as threads:
            list(threads.map(settle_one, (self.targets[setup] for setup in setups)))

    def once(self, work: Test | Program, cell: Cell) -> Figures:
        if work is Program.SMALL_TRANSACTION:
            # On a new cluster, or the leaders would follow the client between one turn and the next.
            with contextlib.ExitStack() as stack:
                return cost_of_shards(self.start_cluster(stack, cell.setup.server))
        target = self.targets[cell.setup]
        if work is Program.BULLMQ:
            return self.applications.measured("bullmq", [f"127.0.0.1:{port}" for port in target.ports])
        if cell.is_across:
            target = target._replace(options=("--across-shards", str(SHARDS)))
        return measured(self.args.load, Run(target, work), self.args.seconds, KEYS)

    def in_turns(self, work: Test | Program, cells: list[Cell]) -> dict[Cell, list[Figures]]:
        """Measure all turns of this work before any other, since leaders leave node 1 after a minute without writes."""
        self.settle([setup for setup in self.targets if not setup.is_spread])
        figures: dict[Cell, list[Figures]] = {cell: [] for cell in cells}
        for turn in range(self.args.turns):
            for cell in in_order(list(figures), turn):
                figures[cell].append(self.once(work, cell))
        return figures


def stage_of(row: Row) -> tuple[bool, bool]:
    return row.is_cloud, row.work == Program.SMALL_TRANSACTION


def measure(args: argparse.Namespace, rows: dict[str, Row], absent: set[Server]) -> Iterator[tuple[str, Results]]:
    """Yield the name and the results of each row, as soon as it is measured."""
    for kind in dict.fromkeys(map(stage_of, rows.values())):
        staged = {name: row for name, row in rows.items() if stage_of(row) == kind}
        with servers() as stack:
            print("starting servers", file=sys.stderr)
            stage = Stage(args, stack, list(staged.values()), absent)
            # Reads come last: they saturate node 1, which then hands its leaders back and takes none for half a minute.
            works = dict.fromkeys(row.work for row in staged.values())
            for work in sorted(works, key=lambda work: isinstance(work, Test) and work.name == "get"):
                alike = {name: cells_of(row, absent) for name, row in staged.items() if row.work == work}
                print(f"measuring {', '.join(alike)}", file=sys.stderr)
                figures = stage.in_turns(work, [cell for cells in alike.values() for cell in cells])
                for name, cells in alike.items():
                    yield name, {cell.setup.server: figures[cell] for cell in cells}
