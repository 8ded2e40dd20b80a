"""Measures transfers between few accounts: by WATCH with and without turns, with conditions, after BEGIN, by a script, and under locks.

    python3 -m benches.speed.contention target/release/quorate

Each client repeats a transfer until it commits. The clients are spread over three nodes with four shards, and share one thread.
"""

import argparse
import asyncio
import contextlib
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from benches.harness.beside import Client
from benches.harness.cluster import Cluster
from benches.harness.peers import add_turn_options, positive, print_head, print_row, servers

SCRIPT = "redis.call('SET',KEYS[1],redis.call('GET',KEYS[1])-1)redis.call('SET',KEYS[2],redis.call('GET',KEYS[2])+1)return(1)"

Reply = str | list["Reply"] | None


@dataclass
class Teller:
    """A client with a connection of its own."""

    name: int
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def receive(self) -> Reply:
        line = (await self.reader.readuntil(b"\r\n")).decode()
        kind, rest = line[0], line[1:-2]
        if line.startswith("-CONFLICT"):
            return None
        if kind == "-":
            raise RuntimeError(rest)
        if kind in "+:":
            return rest
        if rest == "-1":
            return None
        if kind == "$":
            return (await self.reader.readexactly(int(rest) + 2))[:-2].decode()
        return [await self.receive() for _ in range(int(rest))]

    async def call(self, *commands: str) -> Reply:
        """Send commands, and return the last reply."""
        requests = [command.split() for command in commands]
        self.writer.write("".join(f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words) for words in requests).encode())
        return [await self.receive() for _ in commands][-1]

    async def balances(self, *accounts: str) -> list[int]:
        reply = await self.call(f"MGET {' '.join(accounts)}")
        assert isinstance(reply, list)
        return [int(str(balance)) for balance in reply]

    async def writes(self, source: str, target: str) -> list[str]:
        """Read both accounts, and return the commands of the transfer."""
        first, second = await self.balances(source, target)
        return [f"SET {source} {first - 1}", f"SET {target} {second + 1}"]

    async def watched(self, source: str, target: str) -> Reply:
        await self.call(f"WATCH {source} {target}")
        return await self.call("MULTI", *await self.writes(source, target), "EXEC")

    async def conditional(self, source: str, target: str) -> Reply:
        first, second = await self.balances(source, target)
        writes = [f"SET {source} {first - 1}", f"SET {target} {second + 1}"]
        return await self.call("MULTI", *writes, f"EXEC IFEQ {source} {first} IFEQ {target} {second}")

    async def interactive(self, source: str, target: str) -> Reply:
        """Wait for each reply, as a client library does."""
        await self.call("BEGIN", "PINNED")
        if isinstance(balances := await self.call(f"MGET {source} {target}"), list):
            await self.call(f"SET {source} {int(str(balances[0])) - 1}")
            await self.call(f"SET {target} {int(str(balances[1])) + 1}")
        return await self.call("COMMIT")

    async def scripted(self, source: str, target: str) -> Reply:
        return await self.call(f"EVAL {SCRIPT} 2 {source} {target}")

    async def locked(self, source: str, target: str) -> Reply:
        locks = [f"lock:{account}" for account in sorted([source, target])]
        checks = [f"LOCKCHECK {lock} {await self.call(f'LOCK {lock} {self.name} 30000 WAIT 0')}" for lock in locks]
        releases = [f"UNLOCK {lock} {self.name}" for lock in locks]
        return await self.call("MULTI", *checks, *await self.writes(source, target), *releases, "EXEC")


Way = Callable[[Teller, str, str], Awaitable[Reply]]
# Each with its `watch-turn-limit`.
WAYS: dict[str, tuple[Way, int]] = {
    "`WATCH`": (Teller.watched, 100),
    "`WATCH` without turns": (Teller.watched, 0),
    "conditions": (Teller.conditional, 100),
    "`BEGIN`": (Teller.interactive, 100),
    "a script": (Teller.scripted, 100),
    "two locks": (Teller.locked, 100),
}


async def transfer(teller: Teller, way: Way, accounts: list[str], end: float) -> int:
    """Return how many transfers the client has committed."""
    draw, commits = random.Random(teller.name), 0
    source, target = draw.sample(accounts, 2)
    while time.monotonic() < end:
        if await way(teller, source, target) is not None:
            commits += 1
            source, target = draw.sample(accounts, 2)
    return commits


async def measure(ports: list[int], way: Way, clients: int, count: int, seconds: int) -> tuple[float, float]:
    """Return the transfers per second, and those of the slowest client divided by the mean."""
    tellers = [Teller(name, *await asyncio.open_connection("127.0.0.1", ports[name % len(ports)])) for name in range(clients)]
    # New keys, so that the nodes know nothing of them from the last measurement. Their hash tags keep them on the same shards each time,
    # because a transfer within one shard is more than twice as fast. The first two are on different shards.
    suffix = time.monotonic_ns()
    accounts = [f"{{{number}}}:{suffix}" for number in range(count)]
    await tellers[0].call("MSET " + " ".join(f"{account} 0" for account in accounts))
    begun = time.monotonic()
    commits = await asyncio.gather(*(transfer(teller, way, accounts, begun + seconds) for teller in tellers))
    took = time.monotonic() - begun
    if sum(await tellers[0].balances(*accounts)) != 0:
        raise RuntimeError("the transfers have changed the total")
    for teller in tellers:
        teller.writer.close()
    return sum(commits) / took, min(commits) * clients / max(sum(commits), 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--clients", type=positive, default=32)
    add_turn_options(parser, turns=3, seconds=3)
    args = parser.parse_args()
    columns = [(args.clients, 1000), (args.clients, 20), (args.clients, 2), (1, 2)]
    found: dict[str, list[list[tuple[float, float]]]] = {name: [] for name in WAYS}
    with servers() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster(args.binary, 4)))
        for _ in range(args.turns):
            for name, (way, limit) in WAYS.items():
                Client(cluster.port).call(f"CONFIG SET watch-turn-limit {limit}")
                found[name].append([asyncio.run(measure(cluster.ports[::3], way, *column, args.seconds)) for column in columns])
    print_head("transfers per second (slowest client × mean)", "1,000 accounts", "20", "2", "one client")
    for name, turns in found.items():
        medians = [[statistics.median(figures) for figures in zip(*cell, strict=True)] for cell in zip(*turns, strict=True)]
        print_row(name, *(f"{rate:,.0f} ({share:.2f})" for rate, share in medians[:-1]), f"{medians[-1][0]:,.0f}")


if __name__ == "__main__":
    main()
