"""Measure what a change feed on all keys costs, and how soon it has a change.

    cargo build --release
    python3 -m benches.speed.feed target/release/quorate

Throughput is measured on one cluster of three nodes, with and without the feed in turns. Then as many clients write as give half of the
throughput of SET with the feed, while one more times its own SETs, and how long each takes to reach a reader that is blocked in XREAD.
"""

import argparse
import concurrent.futures
import re
import statistics
import time

from benches.harness.beside import Client
from benches.harness.cluster import bench_at
from benches.harness.peers import KEYS, add_turn_options, servers, start_quorate, with_range

TESTS = ["set", "exec2"]
CLIENTS = 64


def throughputs(binary: str, port: int, turns: int, seconds: int) -> float:
    """Print the throughputs with the feed, relative to those without. Return that of SET with it."""
    client = Client(port)
    rates: dict[tuple[str, bool], list[float]] = {}
    for has_feed in [False, True] * turns:
        client.call("FEED CREATE changes" if has_feed else "FEED DROP changes")
        # The shards stop capturing within two seconds.
        bench_at(binary, [port], ["set"], CLIENTS, KEYS, 2)
        for result in bench_at(binary, [port], TESTS, CLIENTS, KEYS, seconds):
            rates.setdefault((result["test"], has_feed), []).append(result["per_second"])
    for test in TESTS:
        ratios = [fed / plain for fed, plain in zip(rates[test, True], rates[test, False])]
        print(f"{test}: {statistics.median(rates[test, True]):.0f}/s with the feed, {with_range(ratios)} × without", flush=True)
    return statistics.median(rates["set", True])


def read_probes(port: int, until: float) -> dict[int, float]:
    """Follow the feed, and return when each probe has come."""
    reader, last, arrived = Client(port), "$", {}
    while time.monotonic() < until:
        reader.socket.sendall(f"XREAD BLOCK 100 STREAMS changes {last}\r\nPING\r\n".encode())
        reply = bytearray()
        while not reply.endswith(b"+PONG\r\n"):
            reply += reader.replies.read1(1 << 20) or b"-closed\r\n+PONG\r\n"
        now = time.monotonic()
        if reply.startswith(b"-"):
            raise RuntimeError(reply.decode())
        arrived.update({int(number): now for number in re.findall(rb'"probe","args":\["(\d+)"', reply)})
        last = next((found.decode() for found in reversed(re.findall(rb"\n(\d+-\d+)\r", reply))), last)
    return arrived


def delays(binary: str, port: int, clients: int, seconds: int) -> None:
    writer = Client(port)
    sent: list[float] = []
    took: list[float] = []
    with concurrent.futures.ThreadPoolExecutor() as pool:
        load = pool.submit(bench_at, binary, [port], ["set"], clients, KEYS, seconds)
        until = time.monotonic() + seconds
        reading = pool.submit(read_probes, port, until + 0.5)
        while time.monotonic() < until:
            time.sleep(0.01)
            sent.append(time.monotonic())
            writer.call(f"SET probe {len(took)}")
            took.append(time.monotonic() - sent[-1])
    write = statistics.median(took) * 1000
    change = statistics.median(at - sent[number] for number, at in reading.result().items()) * 1000
    rate = load.result()[0]["per_second"]
    print(f"at {rate:.0f}/s of {clients} clients: SET {write:.2f} ms, change {change:.2f} ms (p50), {change / write:.2f} ×", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--shards", type=int, default=4, help="default: %(default)s")
    add_turn_options(parser, 3, 5)
    args = parser.parse_args()
    with servers() as stack:
        port = start_quorate(stack, args.binary, args.shards).ports[0]
        half = throughputs(args.binary, port, args.turns, args.seconds) / 2
        rates = {clients: bench_at(args.binary, [port], ["set"], clients, KEYS, 1)[0]["per_second"] for clients in (4, 8, 12, 16, 24)}
        clients = min(rates, key=lambda clients: abs(rates[clients] - half))
        for _ in range(args.turns):
            delays(args.binary, port, clients, args.seconds)


if __name__ == "__main__":
    main()
