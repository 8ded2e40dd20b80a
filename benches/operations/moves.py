"""Measure what clients notice while replicas and slots move and backups are taken, and how fast these are.

    python3 -m benches.operations.moves                        # about five minutes; starts and stops its own clusters on loopback; prints a table
    python3 -m benches.operations.moves slots --keys 100000    # only these parts; all: replicas, slots, backup, mixed

16 clients send `SET` to node 1 without a pause. Each change is compared with the mean of the same load before and after it.
"""

import argparse
import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

from benches.capacity.state import SHARDS, VALUE, answers, until
from benches.harness.beside import Client
from benches.harness.cluster import Cluster, free_ports

CLIENTS = 16
QUIET_SECONDS = 6
WARM_UP_SECONDS = 1.1  # `quorate bench` counts from its second second on
POLL_SECONDS = 0.2
REPLACE_AFTER_MS = 3000
EXPIRES_MS = 1 << 42


class Bench:
    def __init__(self, cluster: Cluster, keys: int) -> None:
        self.cluster, self.keys = cluster, keys

    def command(self, *words: str) -> list[str]:
        return [self.cluster.binary, *words, "--addr", f"127.0.0.1:{self.cluster.port}"]

    def run(self, *words: str) -> None:
        subprocess.run(self.command(*words), check=True, capture_output=True)

    def wait(self, listed: str, is_over: Callable[[list[dict[str, Any]]], bool]) -> None:
        """Wait until the rows of `quorate nodes`, `plan` or `shards` say that a change is over."""

        def look() -> bool:
            time.sleep(POLL_SECONDS)
            return is_over(json.loads(subprocess.run(self.command(listed, "--json"), check=False, capture_output=True).stdout))

        until(f"`quorate {listed}` shows the end", look)

    def load_during(self, change: Callable[[], None]) -> dict[str, float]:
        command = self.command("bench", "--json", "-t", "set", "-c", str(CLIENTS), "-k", str(self.keys), "-s", "600")
        load = subprocess.Popen(command, stdout=subprocess.PIPE)
        try:
            time.sleep(WARM_UP_SECONDS)
            took = timed(change)
        finally:
            load.send_signal(signal.SIGINT)
        return {**json.loads(load.communicate()[0]), "took": took}

    def compare(self, what: str, change: Callable[[], None]) -> None:
        def rest() -> None:
            time.sleep(QUIET_SECONDS)

        before, during, after = (self.load_during(one) for one in (rest, change, rest))
        ratios = [f"{2 * during[name] / (before[name] + after[name]):.2f}" for name in ("per_second", "p99_us", "p999_us")]
        print(f"| {what} | {during['took']:.1f} | {' | '.join(ratios)} | {during['errors']} |", flush=True)

    def join(self) -> None:
        cluster = self.cluster
        number = len(cluster.nodes) + 1
        addresses = "".join(f'{name} = "127.0.0.1:{port}"\n' for name, port in zip(("client", "peer", "admin"), free_ports(3)))
        file = cluster.dir / f"{number}.toml"
        file.write_text(f'[node]\n{addresses}data_dir = "{cluster.dir}/n{number}"\n')
        command = [cluster.binary, "server", "--config", str(file), "--join", f"127.0.0.1:{cluster.ports[1]}"]
        with (cluster.dir / f"{number}.log").open("ab") as log:
            cluster.nodes.append(subprocess.Popen(command, stdout=log, stderr=log))
        self.wait("nodes", lambda nodes: len(nodes) == number and nodes[-1]["replicas"] > 0)
        self.wait("plan", lambda plans: not plans)

    def lose(self) -> None:
        self.cluster.nodes[2].kill()
        self.wait("nodes", lambda nodes: nodes[2]["replicas"] == 0)

    def refill(self) -> None:
        cluster = self.cluster
        cluster.nodes[2].kill()
        cluster.nodes[2].wait()
        shutil.rmtree(cluster.dir / "n3")
        cluster.restart(3)
        port = cluster.ports[6]
        until("node 3 is refilled", lambda: answers(port, b"GET probe:0\r\n", 1) and not Client(port).info("quorate", "refilling"))

    def spread(self, shards: int) -> None:
        self.run("shards", "set", str(shards))
        self.wait("shards", lambda rows: sum(row["slots"] > 0 for row in rows) == shards and not any(row["gives"] for row in rows))


def timed(work: Callable[[], None]) -> float:
    begin = time.monotonic()
    work()
    return time.monotonic() - begin


def alone(what: str, work: Callable[[], None]) -> None:
    print(f"| {what}, without clients | {timed(work):.1f} | | | | |", flush=True)


@contextlib.contextmanager
def filled(binary: str, keys: int, value: int = VALUE) -> Iterator[Bench]:
    with contextlib.closing(Cluster(binary, SHARDS, more=f"\n[timeouts]\nreplace_after_ms = {REPLACE_AFTER_MS}\n")) as cluster:
        if keys:
            cluster.load(keys, value)
            cluster.gather_leaders()
            cluster.rest()
        yield Bench(cluster, keys)


def replicas(args: argparse.Namespace) -> None:
    with filled(args.binary, args.keys) as bench:
        bench.compare("a fourth node joins", bench.join)
        bench.compare(f"a node is killed, and replaced after {REPLACE_AFTER_MS // 1000} s", bench.lose)


def slots(args: argparse.Namespace) -> None:
    with filled(args.binary, args.keys) as bench:
        bench.compare("a node with an empty disk gets all keys", bench.refill)
        bench.compare("4 shards become 8: half of the keys move", lambda: bench.spread(8))
        bench.compare("8 shards become 4", lambda: bench.spread(4))
        alone("a node with an empty disk gets all keys", bench.refill)
        alone("4 shards become 8", lambda: bench.spread(8))


def backup(args: argparse.Namespace) -> None:
    with filled(args.binary, 0) as new:
        folder = new.cluster.dir / "backups"
        with filled(args.binary, args.large, args.value) as old:
            alone(f"backup of {args.large:,} keys", lambda: old.run("backup", str(folder)))
            old.compare(f"backup of {args.large:,} keys", lambda: old.run("backup", str(folder), "--keep", "1"))
        restore(new, folder)


def restore(new: Bench, folder: pathlib.Path) -> None:
    size = sum(map(os.path.getsize, folder.glob("*/*.rdb")))
    alone(f"restore of its {size / 1e6:.0f} MB", lambda: new.run("restore", str(folder), "--replace"))


def mixed_dump(keys: int) -> Iterator[bytes]:
    """Yield an RDB file whose keys are in turn strings, strings that expire, and hashes of four fields."""

    def string(text: bytes) -> bytes:
        return (0x4000 | len(text)).to_bytes(2, "big") + text

    fields = b"".join(string(b"field%d" % field) + string(b"v" * (VALUE // 5)) for field in range(4))
    yield b"REDIS0010\xfe\x00"
    for key in range(keys):
        name = string(b"key:%012d" % key)
        if key % 3 == 1:
            yield b"\xfc" + (EXPIRES_MS + key).to_bytes(8, "little")
        yield b"\x04" + name + b"\x04" + fields if key % 3 == 2 else b"\x00" + name + string(b"v" * VALUE)
    yield b"\xff" + bytes(8)


def mixed(args: argparse.Namespace) -> None:
    with filled(args.binary, 0) as new:
        dump, folder = new.cluster.dir / "dump.rdb", new.cluster.dir / "backups"
        with dump.open("wb") as file:
            file.writelines(mixed_dump(args.keys))
        with filled(args.binary, 0) as old:
            alone(f"import of {args.keys:,} mixed keys", lambda: old.run("import", str(dump), "--replace"))
            old.cluster.rest()
            alone("their backup", lambda: old.run("backup", str(folder)))
        restore(new, folder)


def main() -> None:
    parts = {"replicas": replicas, "slots": slots, "backup": backup, "mixed": mixed}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="*", choices=[[], *parts], help="what to measure; all, if nothing is named")
    parser.add_argument("--binary", default="target/release/quorate")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--large", type=int, default=5_000_000, help="keys of the backup")
    parser.add_argument("--value", type=int, default=VALUE, help="bytes of each value of the backup")
    args = parser.parse_args()
    print("| what | seconds | `SET` a second, × | p99, × | p99.9, × | errors |\n|---|--:|--:|--:|--:|--:|")
    for part in args.part or parts:
        parts[part](args)


if __name__ == "__main__":
    main()
