"""Compare operations on collections of a million elements with the same ones on a hundred elements.

Also measures the latency of other clients while a large collection is deleted and while snapshots are written.

    cargo build --release
    python3 -m benches.capacity.large_collections            # about four minutes; a cluster of its own on loopback; prints a table
    python3 -m benches.capacity.large_collections --elements 100000 --redis   # also measures Redis, without persistence

Figures are medians of CALLS calls on one connection, without pipelining. Three nodes and the load share this machine.
"""

import argparse
import random
import statistics
import time
from collections.abc import Callable

from benches import ROOT
from benches.harness.beside import Beside, Client, redis_server
from benches.harness.cluster import Cluster, free_ports

SMALL = 100
CALLS = 2000
BATCH = 1000
SHARDS = 4

# For each type: the command that adds elements, the text of element n, and the operations to measure. {n} is the number of a random
# element, {element} its text, {new} an element that isn't in the collection.
TYPES: dict[str, tuple[str | None, Callable[[int], str], list[str]]] = {
    "list": ("RPUSH {key} {values}", lambda n: f"element:{n:010}", [
        "LPUSH {key} new", "LPOP {key}", "RPUSH {key} new", "RPOP {key}", "LINDEX {key} {n}", "LSET {key} {n} element:set",
        "LRANGE {key} {n} {n}", "LLEN {key}", "LPUSH {key} job", "LREM {key} 1 job",
    ]),
    "set": ("SADD {key} {values}", lambda n: f"element:{n:010}", [
        "SADD {key} {new}", "SISMEMBER {key} {element}", "SREM {key} {element}", "SPOP {key}", "SRANDMEMBER {key}",
        "SCARD {key}",
    ]),
    "hash": ("HSET {key} {values}", lambda n: f"element:{n:010} value:{n:010}", [
        "HSET {key} {new} 1", "HGET {key} {element}", "HSET {key} {element} 2", "HDEL {key} {element}", "HRANDFIELD {key}",
        "HLEN {key}",
    ]),
    "zset": ("ZADD {key} {values}", lambda n: f"{n} element:{n:010}", [
        "ZADD {key} {n} {new}", "ZINCRBY {key} 1.5 {element}", "ZSCORE {key} {element}", "ZRANK {key} {element}",
        "ZRANGE {key} {n} {n}", "ZCOUNT {key} {n} +inf", "ZREM {key} {element}", "ZPOPMIN {key}",
    ]),
    # Entry ids are small numbers. Ids that the server generates are times in milliseconds, which are greater.
    "stream": (None, lambda n: f"XADD {{key}} {n + 1}-1 field value:{n:010}", [
        "XADD {key} * field new", "XLEN {key}", "XRANGE {key} {n}-1 {n}-1", "XREAD COUNT 1 STREAMS {key} {n}-0",
        "XREVRANGE {key} + - COUNT 1", "XDEL {key} {n}-1",
    ]),
}


def fill(client: Client, kind: str, key: str, elements: int) -> None:
    add, element, _ = TYPES[kind]
    for start in range(0, elements, BATCH):
        each = [element(n) for n in range(start, min(elements, start + BATCH))]
        if add is None:
            client.pipeline([one.format(key=key) for one in each])
        else:
            client.call(add.format(key=key, values=" ".join(each)))


def median_us(client: Client, template: str, key: str, elements: int) -> float:
    """Return the median time of an operation in microseconds, with a random element for each call."""
    took = []
    for call in range(CALLS if elements > CALLS else SMALL // 2):
        n = random.randrange(elements)
        text = template.format(key=key, n=n, new=f"new:{elements}:{call}", element=f"element:{n:010}")
        begin = time.perf_counter()
        client.call(text)
        took.append(time.perf_counter() - begin)
    return statistics.median(took) * 1e6


def measure(name: str, port: int, elements: int) -> None:
    client = Client(port)
    print(f"{name}: {'operation':32} {SMALL:>10} {elements:>10}   ratio", flush=True)
    for kind, (_, _, operations) in TYPES.items():
        for template in operations:
            figures = []
            for size in (SMALL, elements):
                key = f"{{{kind}}}:{size}"
                if client.call(f"EXISTS {key}") == b":0\r\n":
                    begin = time.perf_counter()
                    fill(client, kind, key, size)
                    took = time.perf_counter() - begin
                    if size > SMALL:
                        print(f"{name}: {kind} of {size} filled in {took:.1f} s", flush=True)
                figures.append(median_us(client, template, key, size))
                if size == SMALL:
                    client.call(f"DEL {key}")
            print(f"{name}: {template:32} {figures[0]:8.0f}us {figures[1]:8.0f}us   {figures[1] / figures[0]:.2f}", flush=True)
    for _ in range(3):
        what_others_feel(name, client, port, "other", "SAVE")
    for kind in TYPES:
        what_others_feel(name, client, port, f"{{{kind}}}:other", f"DEL {{{kind}}}:{elements}")


def what_others_feel(name: str, client: Client, port: int, key: str, command: str) -> None:
    """Print how long a command takes, the longest SET of another client meanwhile, and the longest SET in the two seconds before."""
    beside = Beside(port, key)
    beside.start()
    time.sleep(2)
    quiet = beside.taken()[-1]
    begin = time.perf_counter()
    client.call(command)
    took = (time.perf_counter() - begin) * 1e3
    time.sleep(max(0.0, 2 - took / 1e3))
    print(f"{name}: {command}: {took:.1f} ms; a SET beside it took {beside.stop()[-1]:.1f} ms at the most, "
          f"{quiet:.1f} ms in two seconds before", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--binary", default=str(ROOT / "target/release/quorate"))
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--redis", action="store_true", help="the same with redis-server, beside it")
    args = parser.parse_args()
    if args.redis:
        with redis_server(free_ports(1)[0]) as port:
            measure("Redis  ", port, args.elements)
    cluster = Cluster(args.binary, SHARDS)
    try:
        measure("Quorate", cluster.ports[0], args.elements)
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
