"""Follow a Redis Cluster of three masters under writes, switch over, and compare both sides key by key.

    python3 -m benches.operations.switch target/release/quorate [--keys 300000] [--redis /path/to/redis-server]

The switch lasts from the moment at which writes are paused until `quorate import` has ended. The comparison uses ordinary reads, and nothing
of the import. Exits with 1 if a key differs, or if the switch takes longer than --limit.
"""

import argparse
import binascii
import bisect
import contextlib
import functools
import pathlib
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence

from benches.harness.cluster import Cluster, free_ports

type Reply = bytes | int | None | list[Reply]
type Command = Sequence[str | int]

# The first slot of each master, and the end.
BOUNDS = [0, 5461, 10923, 16384]
SHARDS, PIPELINE, WAIT_SECONDS, TICK_SECONDS = 4, 500, 600, 0.01
# By how much expiries may differ: the import sets them from the time that is left.
EXPIRY_MS = 1000
READS: dict[str, Command] = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "stream": ["XRANGE", "-", "+"],
}
KINDS = list(READS)


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), WAIT_SECONDS)
        self.replies = self.socket.makefile("rb")

    def read(self) -> Reply:
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return self.replies.read(int(rest) + 2)[:-2] if int(rest) >= 0 else None
        if kind == b"*":
            return [self.read() for _ in range(int(rest))]
        raise RuntimeError(f"the server replies {line!r}")

    def ask_all(self, commands: Sequence[Command]) -> list[Reply]:
        replies: list[Reply] = []
        for first in range(0, len(commands), PIPELINE):
            part = commands[first : first + PIPELINE]
            self.socket.sendall("".join(" ".join(map(str, command)) + "\r\n" for command in part).encode())
            replies += [self.read() for _ in part]
        return replies

    def ask(self, *command: str | int) -> Reply:
        return self.ask_all([command])[0]

    def keys(self) -> set[str]:
        found: set[str] = set()
        cursor = "0"
        while True:
            after, page = items(self.ask("SCAN", cursor, "COUNT", 1000))
            found.update(map(text, items(page)))
            if (cursor := text(after)) == "0":
                return found


def items(reply: Reply) -> list[Reply]:
    assert isinstance(reply, list), reply
    return reply


def text(reply: Reply) -> str:
    assert isinstance(reply, bytes), reply
    return reply.decode()


def until(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + WAIT_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(TICK_SECONDS)


def listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def started(stack: contextlib.ExitStack, command: Command, log: pathlib.Path) -> subprocess.Popen[bytes]:
    """Start a program in the folder of its log. It ends with the stack."""
    with log.open("wb") as output:
        process = subprocess.Popen([str(word) for word in command], cwd=log.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def start_masters(stack: contextlib.ExitStack, server: str, folder: pathlib.Path) -> list[int]:
    """Start a Redis Cluster, and return its ports."""
    ports = free_ports(6)
    masters: list[Connection] = []
    for number, (port, bus) in enumerate(zip(ports[:3], ports[3:], strict=True)):
        command: Command = [server, "--port", port, "--bind", "127.0.0.1", "--save", "", "--cluster-enabled", "yes", "--cluster-port", bus]
        started(stack, [*command, "--cluster-config-file", f"nodes-{number}.conf"], folder / f"redis-{number}.log")
        until("Redis listens", functools.partial(listens, port))
        for earlier in masters:
            earlier.ask("CLUSTER", "MEET", "127.0.0.1", port, bus)
        masters.append(Connection(port))
        masters[-1].ask("CLUSTER", "ADDSLOTSRANGE", BOUNDS[number], BOUNDS[number + 1] - 1)
    until("the Redis Cluster serves", lambda: all("cluster_state:ok" in text(master.ask("CLUSTER", "INFO")) for master in masters))
    return ports[:3]


def send(masters: list[Connection], commands: Iterable[Command]) -> None:
    """Send each command to the master of its key."""
    each: list[list[Command]] = [[] for _ in masters]
    for command in commands:
        each[bisect.bisect(BOUNDS, binascii.crc_hqx(str(command[1]).encode(), 0) % BOUNDS[-1]) - 1].append(command)
    for master, own in zip(masters, each, strict=True):
        master.ask_all(own)


def name(number: int) -> str:
    return f"{KINDS[number % len(KINDS)]}:{number}"


def change(number: int, value: int) -> Command:
    """Return a write that would show if it were lost, and for most kinds also if it were applied twice."""
    key = name(number)
    writes: list[Command] = [
        ["INCRBY", key, value],
        ["HINCRBY", key, f"field{value % 5}", value],
        ["RPUSH", key, value],
        ["SADD", key, f"member{value}"],
        ["ZINCRBY", key, value, f"member{value % 5}"],
        ["XADD", key, "*", "value", value],
    ]
    return writes[number % len(KINDS)]


class Writer(threading.Thread):
    """Changes, makes, deletes and prolongs keys, a tenth of the time among a hundred hot ones."""

    def __init__(self, ports: list[int], keys: int, rate: int) -> None:
        super().__init__(daemon=True)
        self.masters, self.keys, self.rate = [Connection(port) for port in ports], keys, rate
        self.random, self.sent, self.stops, self.has_stopped = random.Random(1), 0, False, False

    def command(self) -> Command:
        number = self.random.randrange(100 if self.random.random() < 0.1 else self.keys * 11 // 10)
        choice = self.random.random()
        if choice < 0.05:
            return ["DEL", name(number)]
        if choice < 0.15:
            return ["EXPIRE", name(number), self.random.randrange(3000, 9000)]
        return change(number, self.random.randrange(1, 1000))

    def run(self) -> None:
        begun = time.monotonic()
        while not self.stops:
            due = min(int((time.monotonic() - begun) * self.rate) - self.sent, PIPELINE)
            send(self.masters, [self.command() for _ in range(due)])
            self.sent += due
            time.sleep(TICK_SECONDS)
        self.has_stopped = True


def held(side: Connection, keys: list[str]) -> list[tuple[object, int]]:
    """Return each key's value, in an order that doesn't depend on the server, and its expiry."""
    kinds = [key.split(":")[0] for key in keys]
    values = side.ask_all([[READS[kind][0], key, *READS[kind][1:]] for kind, key in zip(kinds, keys, strict=True)])
    found: list[tuple[object, int]] = []
    for kind, value, expiry in zip(kinds, values, side.ask_all([["PEXPIRETIME", key] for key in keys]), strict=True):
        assert isinstance(expiry, int)
        if kind in ("set", "hash"):
            words = list(map(text, items(value)))
            found.append((set(words) if kind == "set" else dict(zip(words[::2], words[1::2], strict=True)), expiry))
        else:
            found.append((value, expiry))
    return found


def differences(masters: list[Connection], quorate: Connection) -> tuple[int, list[str]]:
    """Return the number of keys of the Redis Cluster, and the keys that differ or are only on one side."""
    only_here, count, differ = quorate.keys(), 0, []
    for master in masters:
        keys = sorted(master.keys())
        only_here.difference_update(keys)
        count += len(keys)
        for key, there, here in zip(keys, held(master, keys), held(quorate, keys), strict=True):
            if there[0] != here[0] or abs(there[1] - here[1]) > EXPIRY_MS:
                differ.append(key)
    return count, differ + sorted(only_here)


def follow_and_switch(importing: subprocess.Popen[bytes], log: pathlib.Path, writer: Writer, masters: list[Connection], seconds: float) -> float:
    """Go through the steps of docs/moving.md, and return how long writes had to wait."""

    def step(line: str) -> None:
        begun = time.monotonic()
        until(line, lambda: line in log.read_text() or importing.poll() is not None)
        if importing.poll() is not None:
            sys.exit(f"the import has ended:\n{log.read_text()}")
        print(f"{line} after {time.monotonic() - begun:.1f} s", flush=True)
        time.sleep(seconds)

    step("caught up")
    importing.send_signal(signal.SIGINT)
    step("ready for the switch")
    begun = time.monotonic()
    writer.stops = True
    writer.join()
    for master in masters:
        master.ask("CLIENT", "PAUSE", WAIT_SECONDS * 1000, "WRITE")
    importing.send_signal(signal.SIGINT)
    code = importing.wait(WAIT_SECONDS)
    took = time.monotonic() - begun
    print(log.read_text(), end="")
    if code != 0 or not writer.has_stopped:
        sys.exit(f"the import exits with {code}" if code else "the writer has failed")
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: str(pathlib.Path(path).resolve()))
    parser.add_argument("--redis", default="redis-server", help="a Redis from 7.0 on, or a Valkey")
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--rate", type=int, default=5000, help="writes a second")
    parser.add_argument("--seconds", type=float, default=5, help="how long to follow before each Ctrl-C")
    parser.add_argument("--limit", type=float, default=5, help="seconds that the switch may take")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster(args.binary, SHARDS)))
        ports = start_masters(stack, args.redis, cluster.dir)
        masters = [Connection(port) for port in ports]
        send(masters, (change(number, number) for number in range(args.keys)))
        send(masters, (["EXPIRE", name(number), 7200] for number in range(0, args.keys, 5)))
        writer, log = Writer(ports, args.keys, args.rate), cluster.dir / "import.log"
        writer.start()
        addresses = ",".join(f"127.0.0.1:{port}" for port in cluster.ports[::3])
        importing = started(stack, [args.binary, "import", f"redis://127.0.0.1:{ports[1]}", "--follow", "--replace", "--addr", addresses], log)
        took = follow_and_switch(importing, log, writer, masters, args.seconds)
        print(f"the switch took {took:.2f} s, after {writer.sent} writes", flush=True)
        count, differ = differences(masters, Connection(cluster.port))
        print(f"{len(differ)} of {count} keys differ", *differ[:10])
    sys.exit(1 if differ or took > args.limit else 0)


if __name__ == "__main__":
    main()
