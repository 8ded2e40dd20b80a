"""What the table measures, and on which servers."""

import argparse
import enum
import fnmatch
from typing import NamedTuple

from benches.harness.peers import Test

SHARDS = 4


class Server(enum.Enum):
    QUORATE = enum.auto()
    BEFORE = enum.auto()  # another build
    AUTO = enum.auto()  # with `shards = "auto"`
    LIMIT = enum.auto()  # bare.c
    SYNCED = enum.auto()  # one Valkey that syncs every write
    PLAIN = enum.auto()  # one Valkey that stores nothing
    WAITAOF = enum.auto()  # Valkey with two replicas


class Program(enum.Enum):
    """Work that `quorate bench` can't do."""

    BULLMQ = enum.auto()
    SMALL_TRANSACTION = enum.auto()


class Row(NamedTuple):
    title: str
    work: Test | Program
    beside: tuple[Server, ...]  # other than QUORATE and BEFORE
    field: str = "rate"
    is_spread: bool = False  # clients are on all nodes
    is_across: bool = False  # a transaction's keys are never on one shard
    is_cloud: bool = False


CLUSTERS = (Server.QUORATE, Server.BEFORE, Server.AUTO)
SET, GET, EXEC = Test("set", 64), Test("get", 64), Test("exec2", 64)
_WRITE = (Server.AUTO, Server.LIMIT, Server.SYNCED)
_DURABLE = (*_WRITE, Server.WAITAOF)
_READ, _VALKEY, _LIMIT = ((Server.AUTO, peer) for peer in (Server.PLAIN, Server.SYNCED, Server.LIMIT))
_SMALL = "small transaction, × the same on one shard: processor time of"

README = {
    # With `WAITAOF`, one client would mostly wait for the replicas' timer.
    "set1": Row("`SET`, 1 client", Test("set", 1), _WRITE),
    "set": Row("`SET`, 64 clients", SET, _DURABLE),
    "set256": Row("`SET`, 256 clients", Test("set", 256), _DURABLE),
    "exec": Row("`EXEC` of two random keys, 64 clients", EXEC, _WRITE),
    "cross": Row("`EXEC` of two keys, always on two shards, 64 clients", EXEC, (Server.LIMIT, Server.SYNCED), is_across=True),
    "watch": Row("`WATCH`, read, `EXEC`, 64 clients", Test("watch2", 64), _WRITE),
    "get": Row("`GET`, linearizable, 64 clients", GET, _READ),
    "spread-set": Row("`SET`, 64 clients on all nodes", SET, _DURABLE, is_spread=True),
    "spread-exec": Row("`EXEC` of two random keys, 64 clients on all nodes", EXEC, _WRITE, is_spread=True),
    "spread-get": Row("`GET`, linearizable, 64 clients on all nodes", GET, _READ, is_spread=True),
}
ROWS = README | {
    "pipeline-set": Row("`SET`, pipelines of 32 from 32 clients", Test("set", 32, 32), _VALKEY),
    "pipeline-get": Row("`GET`, pipelines of 32 from 32 clients", Test("get", 32, 32), _VALKEY),
    "bullmq-add": Row("BullMQ, jobs added", Program.BULLMQ, _VALKEY, "BullMQ: add"),
    "bullmq-process": Row("BullMQ, jobs processed", Program.BULLMQ, _VALKEY, "BullMQ: process"),
    "cloud-set": Row("cloud delays: p50 of `SET` in ms, 64 clients", SET, _LIMIT, "p50_ms", is_cloud=True),
    "cloud-spread": Row("cloud delays: p50 of `SET` in ms, 64 clients on all nodes", SET, _LIMIT, "p50_ms", is_spread=True, is_cloud=True),
    "small-node": Row(f"{_SMALL} the client's node", Program.SMALL_TRANSACTION, (), "node_1_ratio"),
    "small-all": Row(f"{_SMALL} all nodes", Program.SMALL_TRANSACTION, (), "processor_ratio"),
}
# The fields of which less is better.
COSTS = ("p50_ms", "node_1_ratio", "processor_ratio")


def chosen(text: str) -> dict[str, Row]:
    """Return the rows with these names or patterns, which are separated by commas."""
    patterns = text.split(",")
    for pattern in patterns:
        if not fnmatch.filter(ROWS, pattern):
            raise argparse.ArgumentTypeError(f"no row {pattern!r}; there are {', '.join(ROWS)}")
    return {name: row for name, row in ROWS.items() if any(fnmatch.fnmatch(name, pattern) for pattern in patterns)}
