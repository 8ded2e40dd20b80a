"""Measure latency on disks and links as slow as a cloud's, beside a plain Redis and beside Valkey with `WAITAOF 1 1`.

    python3 -m benches.speed.cloud target/release/quorate [--valkey PATH] [--redis PATH] [--reads local] [--seconds 4] [--rows get,set,kill]

Each link between nodes goes through relay.c, which delays it by 0.5 ms each way, and slowsync.c adds 1 ms to each sync. Clients
reach their node without a delay. So a replicated write takes at least the *bare round*: one round trip and one sync. It is measured as a
`SET` through the relay to a Redis that syncs each write. Needs Linux and `cc`.

- Quorate has three nodes and four shards. Where all clients are at one node, that node leads all shards.
- Redis is one server that stores nothing.
- Valkey is a primary with two replicas, all with `appendfsync always`. All clients are at the primary, since its replicas' reads are stale.

Prints a Markdown table of medians in ms. Transactions have two random keys, which lie on different shards three times out of four.
"""

import argparse
import contextlib
import itertools
import pathlib
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Literal, NamedTuple

from benches.harness.beside import Client
from benches.harness.cluster import Cluster, Shards, bench_at, free_ports
from benches.harness.peers import KEYS, SYNCING, VALUE, add_reads_option, server, servers, start_replicated, start_single, wait_until

SHARDS = 4
LINK_US, SYNC_US = 500, 1000
# Between the writes of a client that waits for a failover. More than 200 a second would draw the leader to its node.
PACE_SECONDS = 0.01
# Writes that each of these clients has to get through, before the kill and after it.
WRITES_AROUND_KILL = 50


class Row(NamedTuple):
    title: str
    test: str
    clients: int
    # "one": all clients are at one node. "spread": over the three. "each": as many at each node, and the slowest node's median counts.
    at: Literal["one", "spread", "each"]


ROWS = {
    "get": Row("`GET`, one client at each of the three nodes (the slowest)", "get", 1, "each"),
    "mixed": Row("`GET`, 63 clients over three nodes, beside 10 % writes to the same keys", "mixed", 63, "spread"),
    "set": Row("`SET`, one client at the leader", "set", 1, "one"),
    "set64": Row("`SET`, 64 clients at one node", "set", 64, "one"),
    "spread64": Row("`SET`, 64 clients over three nodes", "set", 64, "spread"),
    "exec": Row("`EXEC` over two shards, one client", "exec2", 1, "one"),
    "exec64": Row("`EXEC` over two shards, 64 clients", "exec2", 64, "one"),
    "watch": Row("`WATCH`, read, `EXEC`, one client", "watch2", 1, "one"),
}
NAMES = [*ROWS, "kill"]


def listens(port: int) -> bool:
    try:
        Client(port)
    except OSError:
        return False
    return True


class Cloud:
    """Slow links and disks. Compiles their programs into `folder`."""

    def __init__(self, folder: pathlib.Path, link_us: int = LINK_US, sync_us: int = SYNC_US) -> None:
        sources, library = pathlib.Path(__file__).resolve().parent, folder / "slowsync.so"
        subprocess.run(["cc", "-O2", "-o", folder / "relay", sources / "relay.c"], check=True)
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, sources / "slowsync.c", "-ldl"], check=True)
        self.relay = [str(folder / "relay"), str(link_us)]
        # Goes before a command. `env` becomes that program, so the process is the server's.
        self.slow_disk = ["env", f"LD_PRELOAD={library}", f"SYNC_US={sync_us}"]

    @contextlib.contextmanager
    def links(self, targets: dict[int, int]) -> Iterator[None]:
        """Pass the connections to each port on to its target, with a delay."""
        with subprocess.Popen([*self.relay, *(f"{port}:{target}" for port, target in targets.items())]) as relay:
            try:
                wait_until("the relay listens", lambda: all(map(listens, targets)))
                yield
            finally:
                relay.kill()


class SlowCluster(Cluster):
    """Three nodes with slow disks, which reach each other's peer ports through a relay. `stack` ends them."""

    def __init__(self, stack: contextlib.ExitStack, cloud: Cloud, binary: str, reads: str, shards: Shards = SHARDS, threads: int = 0) -> None:
        self.cloud = cloud
        ports = free_ports(12)
        targets = dict(zip(ports[9:], ports[1:9:3]))

        def edit(text: str) -> str:
            for port, target in targets.items():
                peer = f'peer = "127.0.0.1:{target}"\n'
                text = text.replace(peer, f'{peer}announce_peer = "127.0.0.1:{port}"\n')
            return text

        stack.enter_context(cloud.links(targets))
        super().__init__(binary, shards, threads, ports=ports[:9], edit=edit, reads=reads)
        stack.callback(self.close)

    def launched(self, node: int, under: Iterable[str] = ()) -> subprocess.Popen[bytes]:
        return super().launched(node, [*self.cloud.slow_disk, *under])


def median_ms(args: argparse.Namespace, row: Row, ports: list[int], *options: str) -> float:
    """Measure a row at the three `ports`, which are the same for a single server."""

    def run(ports: list[int]) -> float:
        [result] = bench_at(args.load or args.binary, ports, [row.test], row.clients, KEYS, args.seconds, "-d", str(VALUE), *options)
        return result["p50_us"] / 1e3

    # In one median of all clients, a slow node would hardly count, since it answers few of the requests.
    loads = {"one": [ports[:1]], "spread": [ports], "each": [[port] for port in ports]}[row.at]
    with ThreadPoolExecutor(len(loads)) as threads:
        return max(threads.map(run, loads))


def bare_round_ms(args: argparse.Namespace, cloud: Cloud) -> float:
    port, link = free_ports(2)
    with server([*cloud.slow_disk, args.redis], port, *SYNCING), cloud.links({link: port}):
        return median_ms(args, ROWS["set"], [link])


def key_per_shard(port: int) -> list[str]:
    keys = [f"pause:{n}" for n in range(64 * SHARDS)]
    return list(dict(zip(Client(port).pipeline([f"QUORATE SHARDS OF {key}" for key in keys]), keys)).values())


def pause_ms(cluster: Cluster) -> float:
    """Kill node 1 while it leads all shards. Return the longest time between two acknowledged writes, of one client for each shard."""
    cluster.gather_leaders()
    keys = key_per_shard(cluster.port)
    answered: list[list[float]] = [[] for _ in keys]
    is_over = False

    def write(at: int) -> None:
        client = Client(cluster.ports[3 + 3 * (at % 2)])
        while not is_over:
            # After an error reply the pause goes on.
            with contextlib.suppress(RuntimeError):
                if client.call(f"SET {keys[at]} 1") == b"+OK\r\n":
                    answered[at].append(time.monotonic())
            time.sleep(PACE_SECONDS)

    def wait_for_writes(when: str) -> None:
        wanted = [len(times) + WRITES_AROUND_KILL for times in answered]
        wait_until(f"all shards take writes {when}", lambda: all(len(times) >= count for times, count in zip(answered, wanted)))

    with ThreadPoolExecutor(len(keys)) as threads:
        writers = [threads.submit(write, at) for at in range(len(keys))]
        try:
            wait_for_writes("before the kill")
            if not any(group["leader"] == 1 for group in cluster.groups(2) if group["group"].startswith("shard")):
                raise RuntimeError("node 1 has lost its shards before the kill")
            cluster.nodes[0].kill()
            cluster.nodes[0].wait()
            wait_for_writes("after the kill")
        finally:
            is_over = True
        for writer in writers:
            writer.result()
    cluster.restart(1)
    cluster.wait(cluster.port, SHARDS)
    return 1e3 * max(later - earlier for times in answered for earlier, later in itertools.pairwise(times))


def print_table(args: argparse.Namespace, stack: contextlib.ExitStack, cloud: Cloud) -> None:
    bare = bare_round_ms(args, cloud)
    cluster = SlowCluster(stack, cloud, args.binary, args.reads)
    cluster.load(KEYS, VALUE)
    redis = start_single(stack, [args.redis]).ports[0]
    valkey = start_replicated(stack, [*cloud.slow_disk, args.valkey], cloud.links).ports[0] if args.valkey else None
    print(f'| p50, ms | Quorate, `reads = "{args.reads}"` | plain Redis | Valkey, `WAITAOF 1 1` |\n|---|--:|--:|--:|', flush=True)
    # The servers take turns row by row, since a machine's speed changes within minutes.
    for row in (row for name, row in ROWS.items() if name in args.rows):
        if row.at == "one":
            cluster.gather_leaders()
        ours, plain = median_ms(args, row, cluster.ports[::3]), median_ms(args, row, [redis] * 3)
        durable = f"{median_ms(args, row, [valkey] * 3, '--waitaof'):.3f}" if valkey else ""
        print(f"| {row.title} | {ours:.3f} | {plain:.3f} | {durable} |", flush=True)
    if "kill" in args.rows:
        pauses = [pause_ms(cluster) for _ in range(args.kills)]
        title = f"longest pause after `kill -9` of a leader (range of {args.kills} kills)"
        print(f"| {title} | {min(pauses):.0f} to {max(pauses):.0f} | | |")
    print(f"\nThe bare round, with {2 * args.link_us} µs added to the round trip and {args.sync_us} µs to the sync, takes {bare:.3f} ms.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--valkey", metavar="PATH", default=shutil.which("valkey-server"), help="without one, its column stays empty")
    parser.add_argument("--redis", metavar="PATH", default="redis-server")
    parser.add_argument("--load", metavar="PATH", help="the build whose `quorate bench` puts the load on; the measured one by default")
    add_reads_option(parser)
    parser.add_argument("--seconds", type=int, default=4, help="for each row and server")
    parser.add_argument("--rows", type=lambda text: text.split(","), default=NAMES, help=f"some of {','.join(NAMES)}")
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--link-us", type=int, default=LINK_US, help="added to each direction of a link")
    parser.add_argument("--sync-us", type=int, default=SYNC_US, help="added to each sync")
    args = parser.parse_args()
    if unknown := [name for name in args.rows if name not in NAMES]:
        parser.error(f"no row {unknown[0]!r}; there are {','.join(NAMES)}")
    if min(args.seconds, args.kills) < 1 or min(args.link_us, args.sync_us) < 0:
        parser.error("--seconds and --kills must be at least 1, and delays at least 0")
    for program in (args.binary, args.load, args.redis, args.valkey, "cc"):
        if program and not shutil.which(program):
            parser.error(f"{program} is no program that can be run")
    with tempfile.TemporaryDirectory(prefix="quorate-cloud.") as folder, servers() as stack:
        print_table(args, stack, Cloud(pathlib.Path(folder), args.link_us, args.sync_us))


if __name__ == "__main__":
    main()
