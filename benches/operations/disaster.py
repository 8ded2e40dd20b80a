"""Back up a cluster to object storage under bank transfers, destroy it, restore the backup into a new one, and compare every key.

    python3 -m benches.operations.disaster target/release/quorate [--keys 1000000] [--rclone /path/to/rclone]

Each transfer also counts itself, so the restored counters tell exactly what each balance must be. They must include all transfers that were
acknowledged before the backup began. Prints the time and peak memory of each tool, and exits with 1 if anything differs. Needs GNU time.
"""

import argparse
import contextlib
import hashlib
import pathlib
import random
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from benches.harness.cluster import Cluster, free_ports
from benches.operations.switch import Connection, items, listens, started, text, until

URL = "s3://backups/drill"
ACCOUNTS, OPENING, TELLERS, PAGE = 100, 1000, 6, 5000
OLD_SHARDS, NEW_SHARDS = 4, 6


def pages(keys: int) -> Iterator[dict[str, str]]:
    """Yield the keys that never change, each with its own value of 100 bytes."""
    for first in range(0, keys, PAGE):
        yield {f"key:{n}": hashlib.shake_128(b"%d" % n).hexdigest(50) for n in range(first, min(first + PAGE, keys))}


def transfer(teller: int, number: int) -> tuple[str, str, int]:
    chance = random.Random(number * TELLERS + teller)
    payer, payee = chance.sample(range(ACCOUNTS), 2)
    return f"account:{payer}", f"account:{payee}", chance.randrange(1, 100)


def balances(counts: list[int]) -> dict[str, str]:
    """Return the accounts after so many transfers of each teller."""
    money = {f"account:{n}": OPENING for n in range(ACCOUNTS)}
    for teller, count in enumerate(counts):
        for number in range(count):
            payer, payee, amount = transfer(teller, number)
            money[payer] -= amount
            money[payee] += amount
    return {account: str(balance) for account, balance in money.items()}


def work(port: int, teller: int, made: list[int], stop: threading.Event) -> None:
    client = Connection(port)
    while not stop.is_set():
        payer, payee, amount = transfer(teller, made[teller])
        items(client.ask_all([["MULTI"], ["DECRBY", payer, amount], ["INCRBY", payee, amount], ["INCR", f"count:{teller}"], ["EXEC"]])[-1])
        made[teller] += 1


def tool(cluster: Cluster, env: dict[str, str], command: str) -> None:
    address = [] if "verify" in command else ["--addr", ",".join(f"127.0.0.1:{port}" for port in cluster.ports[::3])]
    # The peak of a direct child would include this script's memory.
    timed = ["time", "-f", f"{command}: %e s, peak RSS %M KiB"]
    subprocess.run([*timed, cluster.binary, *command.split(), URL, *address], env=env, cwd=cluster.dir, check=True)


def emptied(cluster: Cluster) -> Connection:
    client = Connection(cluster.port)
    client.ask("FLUSHALL")
    return client


def back_up(cluster: Cluster, env: dict[str, str], keys: int) -> tuple[list[int], list[int]]:
    """Fill the cluster and back it up. Return the numbers of acknowledged transfers before and after the backup."""
    client = emptied(cluster)
    client.ask_all([["SET", *pair] for pair in balances([]).items()])
    for page in pages(keys):
        client.ask_all([["SET", *pair] for pair in page.items()])
    made, stop = [0] * TELLERS, threading.Event()
    with ThreadPoolExecutor(TELLERS) as pool:
        tellers = [pool.submit(work, cluster.ports[3 * (teller % 3)], teller, made, stop) for teller in range(TELLERS)]
        try:
            until("the transfers go on", lambda: min(made) >= 50 or any(teller.done() for teller in tellers))
            before = made.copy()
            tool(cluster, env, "backup")
        finally:
            stop.set()
    for ended in tellers:
        ended.result()
    return before, made


def differences(client: Connection, expected: dict[str, str]) -> list[str]:
    found = client.ask_all([["GET", key] for key in expected])
    return [key for (key, value), reply in zip(expected.items(), found, strict=True) if reply != value.encode()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: str(pathlib.Path(path).resolve()))
    parser.add_argument("--rclone", default="rclone")
    parser.add_argument("--keys", type=int, default=1_000_000)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder, [port] = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())), free_ports(1)
        (folder / "s3/backups").mkdir(parents=True)
        log = folder / "rclone.log"
        server = started(stack, [args.rclone, "serve", "s3", "s3", "--addr", f"127.0.0.1:{port}", "--auth-key", "drill,secret"], log)
        until("rclone listens", lambda: listens(port) or server.poll() is not None)
        if server.poll() is not None:
            sys.exit(log.read_text())
        env = {"AWS_ACCESS_KEY_ID": "drill", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}"}
        # Closing kills the nodes and deletes their disks.
        with contextlib.closing(Cluster(args.binary, OLD_SHARDS)) as old:
            before, after = back_up(old, env, args.keys)
        new = stack.enter_context(contextlib.closing(Cluster(args.binary, NEW_SHARDS)))
        client = emptied(new)
        tool(new, env, "backup verify")
        tool(new, env, "restore")
        counts = [int(text(client.ask("GET", f"count:{teller}"))) for teller in range(TELLERS)]
        differ = [f"count:{teller}" for teller, count in enumerate(counts) if not before[teller] <= count <= after[teller]]
        differ += differences(client, balances(counts))
        for page in pages(args.keys):
            differ += differences(client, page)
        size, expected = client.ask("DBSIZE"), args.keys + ACCOUNTS + TELLERS
    print(f"transfers: {sum(before)} before the backup, {sum(counts)} in it, {sum(after)} at its end")
    print(f"{size!r} of {expected} keys are restored, and {len(differ)} differ", *differ[:10])
    sys.exit(1 if differ or size != expected else 0)


if __name__ == "__main__":
    main()
