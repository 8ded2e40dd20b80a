"""Measure the latency of SET while a million keys expire within seconds, and how long it takes until all of them are removed.

    cargo build --release
    python3 -m benches.capacity.expiry [--keys 1000000] [--seconds 10] [--redis]      # about two minutes

Three nodes and the load share this machine. "Later" is the time from the last key's expiry until the server has removed all keys.
"""

import argparse
import time

from benches import ROOT
from benches.harness.beside import Beside, Client, redis_server
from benches.harness.cluster import Cluster, free_ports

SHARDS = 4
BATCH = 1000


def expired(clients: list[Client]) -> int:
    """Return how many expired keys were removed. Every node removes all of them, so this is the maximum over the nodes."""
    return max(client.info("stats", "expired_keys") for client in clients)


def percent(took: list[float], share: float) -> float:
    return took[min(len(took) - 1, int(len(took) * share))]


def tell(name: str, what: str, took: list[float]) -> None:
    print(f"{name}: SET {what}: p50 {percent(took, 0.5):.2f} ms, p99 {percent(took, 0.99):.2f}, p99.9 {percent(took, 0.999):.2f}, "
          f"longest {took[-1]:.1f}; {len(took)} of them", flush=True)


def measure(name: str, ports: list[int], keys: int, seconds: int) -> None:
    clients = [Client(port) for port in ports]
    client = clients[0]
    begin = time.time()
    # Late enough to write all keys before the first one expires.
    first = int((begin + keys / 30_000 + 5) * 1000)
    for start in range(0, keys, BATCH):
        each = range(start, min(keys, start + BATCH))
        client.pipeline([f"SET key:{n} value:{n} PXAT {first + n * seconds * 1000 // keys}" for n in each])
    left = first / 1000 - time.time()
    print(f"{name}: {keys} keys written in {time.time() - begin:.1f} s; they expire from in {left:.1f} s on, for {seconds} s", flush=True)
    assert left > 2.5, "too slow: they have begun to expire; try fewer --keys"
    gone = expired(clients)
    beside = Beside(ports[0], "other")
    beside.start()
    time.sleep(max(0.0, left - 0.1))
    tell(name, "before", beside.taken())
    time.sleep(seconds + 0.1)
    while expired(clients) - gone < keys:
        time.sleep(0.05)
    later = time.time() - first / 1000 - seconds
    tell(name, "meanwhile", beside.stop())
    print(f"{name}: all are removed {later:.2f} s later; DBSIZE {client.call('DBSIZE').decode().strip()}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--binary", default=str(ROOT / "target/release/quorate"))
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--redis", action="store_true", help="the same with redis-server, beside it")
    args = parser.parse_args()
    if args.redis:
        with redis_server(free_ports(1)[0]) as port:
            measure("Redis  ", [port], args.keys, args.seconds)
    cluster = Cluster(args.binary, SHARDS)
    try:
        measure("Quorate", cluster.ports[::3], args.keys, args.seconds)
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
