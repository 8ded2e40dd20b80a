"""Measures JSON documents beside strings of the same bytes, and large documents beside small ones. Needs redis-benchmark.

    python3 -m benches.speed.documents target/release/quorate
"""

import argparse
import json
import subprocess
import time
from collections.abc import Callable
from functools import partial

from benches.harness.beside import Client
from benches.harness.peers import positive, servers, start_quorate, with_range

KEYS = 10_000
# With four shards, the other keys make this a transaction over several.
IN_TRANSACTION = ["MULTI", "{}", "INCR a", "INCR b", "INCR c", "EXEC"]
IN_SCRIPT = "EVAL return(redis.call('JSON.NUMINCRBY',KEYS[1],ARGV[1],1)) 1 {} {}"


def document(items: int) -> str:
    """Return an order with about 84 bytes for each item."""
    lines = [{"id": n, "name": f"article-{n:06}", "price": 19.99, "count": 1, "tags": ["new", "on-sale"]} for n in range(items)]
    return json.dumps({"paid": False, "items": lines}, separators=(",", ":"))


def rate(port: int, *command: str) -> float:
    options = ["-p", str(port), "-c", "64", "-n", "60000", "-r", str(KEYS), "--csv"]
    printed = subprocess.run(["redis-benchmark", *options, *command], capture_output=True, text=True, check=True).stdout
    return float(printed.rsplit(",", 7)[1].strip('"'))


def seconds(client: Client, commands: list[str]) -> float:
    begun = time.perf_counter()
    for _ in range(1000):
        client.pipeline(commands)
    return time.perf_counter() - begun


def compare(title: str, turns: int, one: Callable[[], float], other: Callable[[], float]) -> None:
    found = [{run: run() for run in ((one, other) if turn % 2 else (other, one))} for turn in range(turns)]
    print(f"| {title} | {with_range([turn[one] / turn[other] for turn in found])} |", flush=True)


def speed(port: int, turns: int) -> None:
    text, doc, string = document(12), "doc:__rand_int__", "string:__rand_int__"
    run = partial(partial, rate, port)
    compare("rate of `JSON.SET`, 1 KB, × `SET`", turns, run("JSON.SET", doc, "$", text), run("SET", string, text))
    compare("rate of `JSON.GET`, 1 KB, × `GET`", turns, run("JSON.GET", doc), run("GET", string))
    client = Client(port)
    client.call(f"JSON.MSET {{a}}large $ {document(12_000)} {{a}}small $ {document(1)}")
    plain = "JSON.NUMINCRBY {} {} 1"
    for name, forms in {"alone": [plain], "in `MULTI`": [form.format(plain) for form in IN_TRANSACTION], "in a script": [IN_SCRIPT]}.items():
        large = partial(seconds, client, [form.format("{a}large", "$.items[9000].count") for form in forms])
        small = partial(seconds, client, [form.format("{a}small", "$.items[0].count") for form in forms])
        compare(f"time of `JSON.NUMINCRBY` {name}, 1 MB, × 100 bytes", turns, large, small)


def memory(binary: str, items: int) -> None:
    """Compare what the second 200 MB of documents add to a node, since the first ones also fill its buffers."""
    text = document(items)
    batch = 1 + 100_000 // len(text)
    batches = 200_000_000 // (batch * len(text))
    with servers() as stack:
        cluster = start_quorate(stack, binary, 4, nodes=1, keys=KEYS).cluster
        assert cluster
        client, sizes = Client(cluster.port), []
        for half in range(2):
            for at in range(batches):
                client.pipeline([f"JSON.SET {half}:{at}:{n} $ {text}" for n in range(batch)])
            cluster.rest()
            sizes.append(client.info("memory", "used_memory_rss"))
    print(f"| resident memory of a document of {len(text):,} bytes, × its text | {(sizes[1] - sizes[0]) / (batches * batch * len(text)):.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--turns", type=positive, default=5)
    args = parser.parse_args()
    with servers() as stack:
        speed(start_quorate(stack, args.binary, 4, keys=KEYS).ports[0], args.turns)
    for items in (12, 12_000):
        memory(args.binary, items)


if __name__ == "__main__":
    main()
