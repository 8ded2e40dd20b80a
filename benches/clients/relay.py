"""Run pgbench with and without emitting commands, and measure the relay's delay and memory.

    python3 -m benches.clients.relay target/release/quorate [--seconds 10] [--turns 3] [--clients 8] [--rate 1000] [--soak 10]

Needs Linux, PostgreSQL with pgbench, and the packages `redis` and `psycopg`. benches/README.md explains the table.
"""

import argparse
import contextlib
import os
import re
import shutil
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from benches.harness.cluster import SHARDS_COMMON, Cluster
from benches.harness.peers import TIMEOUT_SECONDS, Figures, positive, servers, wait_until

ROWS = ("idle", "plain", "emit", "emit and rule")
COLUMNS = {"commits/s": ",.0f", "× plain": ".2f", "read p50": ".1f", "receipt p50": ".1f", "receipt p99": ".0f", "catch-up": ".0f", "peak MB": ".0f"}
PROBES_PER_SECOND = 20
POLL_SECONDS = 0.002
EMIT = "SELECT quorate.emit('RPUSH', 'jobs', CAST(:aid AS text));"


class Bench:
    def __init__(self, stack: contextlib.ExitStack, args: argparse.Namespace) -> None:
        # Imported late, so that --help works without the packages.
        import redis

        from support.postgres import Postgres, program

        self.args, self.program = args, program("pgbench")
        postgres = stack.enter_context(contextlib.closing(Postgres(fsync="on")))
        self.cluster = stack.enter_context(contextlib.closing(Cluster(args.binary, SHARDS_COMMON)))
        self.url, self.db = postgres.url(), stack.enter_context(postgres.connect())
        self.cache = redis.Redis("127.0.0.1", self.cluster.port, decode_responses=True, socket_timeout=None)
        self.pgbench("--initialize", f"--scale={args.clients}")
        self.script = self.pgbench("--show-script=tpcb-like")

    def pgbench(self, *options: str) -> str:
        done = subprocess.run([self.program, *options, self.url], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"pgbench {' '.join(options)} has failed:\n{done.stdout}")
        return done.stdout

    def load(self, last_statement: str) -> Figures:
        args, script = self.args, self.cluster.dir / "script.sql"
        script.write_text(self.script.replace("END;", f"{last_statement}\nEND;"))
        options = [f"--scale={args.clients}", f"--client={args.clients}", f"--time={args.seconds}", *([f"--rate={args.rate}"] if args.rate else [])]
        said = self.pgbench("--no-vacuum", "--protocol=prepared", f"--file={script}", *options)
        return {"commits/s": float(re.findall(r"tps = ([\d.]+)", said)[0])}

    def commit(self) -> tuple[str, float]:
        return self.db.execute("SELECT quorate.receipt()").fetchone()[0], time.monotonic()

    def delay_ms(self, receipt: str, committed: float) -> float:
        if (popped := self.cache.blpop([receipt], TIMEOUT_SECONDS)) != (receipt, "applied"):
            raise RuntimeError(f"a commit was not applied within {TIMEOUT_SECONDS} s: {popped}")
        return 1000 * (time.monotonic() - committed)

    def read_delay_ms(self, receipt: str, committed: float) -> float:
        while not self.cache.exists(receipt):
            if time.monotonic() > committed + TIMEOUT_SECONDS:
                raise RuntimeError(f"a commit was not applied within {TIMEOUT_SECONDS} s")
            time.sleep(POLL_SECONDS)
        return 1000 * (time.monotonic() - committed)

    def probe(self) -> Figures:
        """Commit at a steady rate, so that a stall counts for as long as it lasts."""
        begun, delays = time.monotonic(), []
        with ThreadPoolExecutor(PROBES_PER_SECOND) as threads:
            for n in range(self.args.seconds * PROBES_PER_SECOND):
                time.sleep(max(0, begun + n / PROBES_PER_SECOND - time.monotonic()))
                delays.append(threads.submit(self.delay_ms if n % 2 else self.read_delay_ms, *self.commit()))
        percentiles = statistics.quantiles([delay.result() for delay in delays[1::2]], n=100, method="inclusive")
        read = statistics.median(delay.result() for delay in delays[::2])
        return {"read p50": read, "receipt p50": percentiles[49], "receipt p99": percentiles[98]}

    def load_and_catch_up(self) -> Figures:
        figures, ended = self.load(EMIT), time.monotonic()
        return figures | {"catch-up": self.delay_ms(self.commit()[0], ended)}

    def load_and_watch_outbox(self) -> Figures:
        """Prints the outbox's largest size in each minute."""
        print("| minute | most rows | most MB |\n|--:|--:|--:|", flush=True)
        with ThreadPoolExecutor(1) as thread:
            load = thread.submit(self.load_and_catch_up)
            for minute in range(1, self.args.soak + 1):
                end, sizes = time.monotonic() + 60, []
                while time.monotonic() < end:
                    sizes.append(self.db.execute("SELECT count(*), pg_total_relation_size('quorate.outbox') FROM quorate.outbox").fetchone())
                    time.sleep(1.3)  # out of step with the relay's deletions
                rows, size = map(max, zip(*sizes))
                print(f"| {minute} | {rows:,} | {size / 1e6:.0f} |", flush=True)
            return load.result()

    def measure(self, row: str) -> Figures:
        from support import relays

        self.cache.delete("jobs")
        for statement in ("TRUNCATE pgbench_history", "VACUUM", "CHECKPOINT"):
            self.db.execute(statement)
        if row == "plain":
            return self.load("")
        arguments = (self.url, "--addr", ",".join(relays.addresses(self.cluster.ports[::3])))
        relays.run("install", *arguments)
        if row == "emit and rule":
            self.db.execute("SELECT quorate.invalidate('pgbench_accounts', 'account:{aid}')")
        with ThreadPoolExecutor(1) as thread, contextlib.ExitStack() as stack:
            relay = relays.Relay(self.cluster.dir, *arguments)
            stack.callback(relay.kill)
            wait_until("the relay is active", relay.is_active)
            if row == "soak":
                figures = self.load_and_watch_outbox()
            else:
                delays = thread.submit(self.probe)
                figures = ({} if row == "idle" else self.load_and_catch_up()) | delays.result()
            figures["peak MB"] = relay.peak_bytes() / 1e6
        commits, jobs = self.db.execute("SELECT count(*) FROM pgbench_history").fetchone()[0], self.cache.llen("jobs")
        if jobs != commits:
            raise RuntimeError(f"{commits} commits have left {jobs} jobs:\n{relay.said()}")
        wait_until("the slot is free", lambda: not self.db.execute("SELECT active FROM pg_replication_slots").fetchone()[0])
        relays.run("uninstall", *arguments)
        return figures


def print_table(turns: list[dict[str, Figures]]) -> None:
    for turn in turns:
        for row in ROWS[1:]:
            turn[row]["× plain"] = turn[row]["commits/s"] / turn["plain"]["commits/s"]
    print(f"| load | {' | '.join(COLUMNS)} |\n|---|{'--:|' * len(COLUMNS)}")
    for row in ROWS:
        cells = {name: format(statistics.median(turn[row][name] for turn in turns), COLUMNS[name]) for name in turns[0][row]}
        print(f"| {row} | {' | '.join(cells.get(name, '') for name in COLUMNS)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=positive, default=10, help="of each measurement")
    parser.add_argument("--turns", type=positive, default=3)
    parser.add_argument("--clients", type=positive, default=8, help="of pgbench, and its scale")
    parser.add_argument("--rate", type=positive, help="transactions a second; by default, as many as possible")
    parser.add_argument("--soak", type=positive, metavar="MINUTES", help="only emit jobs for so long, and show the size of the outbox")
    args = parser.parse_args()
    if not shutil.which(args.binary):
        parser.error(f"{args.binary} is no program that can be run")
    os.environ["QUORATE_BIN"] = args.binary
    with servers() as stack:
        try:
            bench = Bench(stack, args)
        except ModuleNotFoundError as error:
            parser.error(f"{error}: run `pip install redis 'psycopg[binary]'`")
        if args.soak:
            args.seconds = 60 * args.soak
            print(*(f"{name}: {figure:,.0f}" for name, figure in bench.measure("soak").items()), sep="\n")
        else:
            print_table([{row: bench.measure(row) for row in ROWS} for _ in range(args.turns)])


if __name__ == "__main__":
    main()
