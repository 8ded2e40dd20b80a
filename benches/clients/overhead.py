"""Measure in turns what safe failovers cost: each package beside its plain library, and pops with `redeliver-pops` beside plain pops.

    python3 -m benches.clients.overhead target/release/quorate [--cache FOLDER]

All clients use node 1 of three. The workers of a library share one client, and each increments its own key. Those that pop have a connection
each, and empty one list by RPOP. Needs Node.js with npm, Go, a JDK with Maven, and redis-benchmark.
"""

import argparse
import contextlib
import csv
import statistics
import subprocess
import time
from collections.abc import Callable
from functools import partial

from benches.clients.installed import LIBRARIES, Installed, add_cache_option
from benches.harness.beside import Client
from benches.harness.cluster import SHARDS_COMMON
from benches.harness.peers import positive, servers, start_quorate, with_range
from support.drivers import Driver

POPS = "redeliver-pops"
BATCH = 500


def increments(driver: Driver, workers: int, seconds: int) -> float:
    driver.ask("start", key=f"count:{time.monotonic_ns()}", workers=workers)
    begun = time.monotonic()
    time.sleep(seconds)
    result = driver.ask("stop")
    if result["errors"] or result["wrong"]:
        raise RuntimeError(f"the workers have failed: {result}")
    return int(result["acknowledged"]) / (time.monotonic() - begun)


class Pops:
    """`pattern` is the value of the setting; None leaves it alone."""

    def __init__(self, port: int, pattern: str | None, workers: int, seconds: int) -> None:
        self.port, self.pattern, self.workers, self.seconds = port, pattern, workers, seconds
        self.rate = 1000.0

    def __call__(self) -> float:
        client, batches = Client(self.port), 1 + int(self.rate * self.seconds / BATCH)
        if self.pattern is not None:
            client.socket.sendall(f'CONFIG SET {POPS} "{self.pattern}"\r\n'.encode())
            client.reply()
        client.pipeline(["DEL jobs", *["LPUSH jobs" + f" {'j' * 100}" * BATCH] * (batches + 1)])
        command = ["redis-benchmark", "-p", str(self.port), "-c", str(self.workers), "-n", str(batches * BATCH), "--csv", "RPOP", "jobs"]
        [row] = csv.DictReader(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines())
        if (left := int(client.call("LLEN jobs")[1:])) > BATCH:
            raise RuntimeError(f"{left - BATCH} elements were not popped, or have come back")
        self.rate = float(row["rps"])
        return self.rate


def compare(name: str, workers: int, sides: list[Callable[[], float]], turns: int) -> None:
    """Print the row for the plain side and the safe one. A first turn warms them up."""
    rates: list[list[float]] = [[], []]
    for turn in range(turns + 1):
        for side in (turn % 2, 1 - turn % 2):
            rates[side].append(sides[side]())
    plain, safe = (side[1:] for side in rates)
    ratios = with_range([mine / other for mine, other in zip(safe, plain)])
    print(f"| {name} | {workers} | {statistics.median(plain):,.0f} | {statistics.median(safe):,.0f} | {ratios} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--rows", nargs="+", choices=[*LIBRARIES, POPS], default=[*LIBRARIES, POPS])
    parser.add_argument("--workers", nargs="+", type=positive, default=[1, 16], help="default: %(default)s")
    parser.add_argument("--turns", type=positive, default=5, help="after one for warming up (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=1, help="of each measurement (default: %(default)s)")
    parser.add_argument("--no-redelivery", action="store_true", help="leave redeliver-pops off on both sides, which shows the noise")
    add_cache_option(parser)
    args = parser.parse_args()
    with servers() as stack:
        installed = Installed(stack, args.cache)
        programs = {name: installed.driver(name) for name in args.rows if name != POPS}
        [port] = start_quorate(stack, args.binary, SHARDS_COMMON, keys=1000).ports
        print("| | workers | plain, per second | with the package or setting | ratio |\n|---|--:|--:|--:|--:|")
        for name, program in programs.items():
            configs = [{"nodes": [f"127.0.0.1:{port}"], "plain": is_plain} for is_plain in (True, False)]
            drivers = [stack.enter_context(contextlib.closing(Driver(program, config))) for config in configs]
            for workers in args.workers:
                compare(name, workers, [partial(increments, driver, workers, args.seconds) for driver in drivers], args.turns)
        title, patterns = ("plain pops", (None, None)) if args.no_redelivery else (f"`{POPS}`", ("", "jobs"))
        for workers in args.workers if POPS in args.rows else []:
            compare(title, workers, [Pops(port, pattern, workers, args.seconds) for pattern in patterns], args.turns)


if __name__ == "__main__":
    main()
