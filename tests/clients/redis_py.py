#!/usr/bin/env python3
"""Unmodified redis-py 5, not in cluster mode, against a three-node Quorate that this script starts.

    QUORATE_BIN=target/debug/quorate python tests/clients/redis_py.py

Each test runs on every node, in RESP2 and in RESP3. Then SIGTERM stops the nodes, which must exit with 0. The tests of several databases
are in support/databases.py. The last line is "N passed, M failed"; the exit code is 1 if M > 0.

The assertions also hold for Redis 7.0, except for the newer commands: one Redis server that listens on three ports passes them.
"""

import pathlib
import signal
import sys
import tempfile
import threading
import time
import traceback

import redis
import redis.connection
from redis.cache import CacheConfig
from redis.exceptions import ExecAbortError, ResponseError, WatchError

from support import databases
from support.expect import equal, in_threads, raises
from support.nodes import NODES, Nodes

REPLY_SECONDS = 20
THREADS = 4
# Enough names that each of four shards holds some of them.
SPREAD = [f"spread:{i}" for i in range(24)]


# ------------------------------------------------------------------------------------------------------- the cluster


class Cluster(Nodes):
    def client(self, node, protocol=2, **options):
        return redis.Redis(
            host="127.0.0.1",
            port=self.ports[node],
            protocol=protocol,
            decode_responses=True,
            socket_timeout=REPLY_SECONDS,
            socket_connect_timeout=REPLY_SECONDS,
            **options,
        )

    def next_client(self, node, protocol=2, **options):
        """A client of the node after this one."""
        return self.client((node + 1) % NODES, protocol, **options)


# ----------------------------------------------------------------------------------------------------------- helpers


def increment_by_transaction(r, key, times):
    """Increments a key by redis-py's own retry loop around WATCH."""

    def body(pipe):
        value = int(pipe.get(key) or 0)
        pipe.multi()
        pipe.set(key, value + 1)

    for _ in range(times):
        r.transaction(body, key)


def increment_by_watch(r, key, times):
    """Increments two keys, which may be on different shards, by the loop in redis-py's documentation."""
    with r.pipeline() as pipe:
        for _ in range(times):
            while True:
                try:
                    pipe.watch(key)
                    value = int(pipe.get(key) or 0)
                    pipe.multi()
                    pipe.set(key, value + 1)
                    pipe.incr(f"{key}:times")
                    pipe.execute()
                    break
                except WatchError:
                    continue


# --------------------------------------------------------------------------- tests that run on each node, in both protocols


def test_basic_commands(cluster, r, node, protocol):
    equal(r.ping(), True)
    equal(r.echo("hello"), "hello")
    equal(r.set("a", "1"), True)
    equal(r.get("a"), "1")
    equal(r.get("absent"), None)
    equal(r.set("a", "2", nx=True), None)
    equal(r.set("a", "2", xx=True, get=True), "1")
    equal([r.incr("a"), r.incrby("a", 10), r.decr("a"), r.decrby("a", 2)], [3, 13, 12, 10])
    equal(r.incrbyfloat("a", 0.5), 10.5)
    equal([r.append("s", "abc"), r.append("s", "def"), r.strlen("s")], [3, 6, 6])
    equal([r.getrange("s", 1, 3), r.setrange("s", 2, "XY"), r.get("s")], ["bcd", 6, "abXYef"])
    equal([r.getdel("s"), r.exists("s"), r.type("a"), r.type("s")], ["abXYef", 0, "string", "none"])
    equal(r.mset({key: str(i) for i, key in enumerate(SPREAD)}), True)
    equal(r.mget(SPREAD + ["absent"]), [str(i) for i in range(len(SPREAD))] + [None])
    equal(r.exists(*SPREAD, SPREAD[0], "absent"), len(SPREAD) + 1)
    equal(r.msetnx({SPREAD[0]: "x", "fresh": "x"}), False)
    equal(r.exists("fresh"), 0)
    equal([r.rename(SPREAD[0], "moved"), r.get("moved"), r.exists(SPREAD[0])], [True, "0", 0])
    equal(r.delete(*SPREAD), len(SPREAD) - 1)
    equal(r.dbsize(), 2)  # a, moved
    raises(ResponseError, "no such key", lambda: r.rename("absent", "b"))
    raises(ResponseError, "value is not an integer or out of range", lambda: r.incr("a"))
    raises(ResponseError, "unknown command 'NOSUCH'", lambda: r.execute_command("NOSUCH", "x"))
    raises(ResponseError, "wrong number of arguments for 'get' command", lambda: r.execute_command("GET"))


def test_blocking_commands_scripts_and_channels(cluster, r, node, protocol):
    elsewhere = cluster.client((node + 1) % NODES, protocol)
    # A worker waits for a job, which moves to its own list on another shard.
    waited = []
    worker = threading.Thread(target=lambda: waited.append(elsewhere.blmove("jobs", "mine", REPLY_SECONDS, "LEFT", "RIGHT")))
    worker.start()
    equal(r.rpush("jobs", "job1"), 1)
    worker.join(REPLY_SECONDS)
    equal([waited, r.lrange("mine", 0, -1), list(r.blpop(["jobs", "mine"], 1))], [["job1"], ["job1"], ["mine", "job1"]])
    equal([r.blpop("jobs", 0.05), r.bzpopmin("none", 0.05)], [None, None])
    # redis-py implements its lock by scripts.
    with r.lock("lock", timeout=30) as lock:
        equal(elsewhere.lock("lock", timeout=30, blocking=False).acquire(), False)
        equal([lock.extend(10), lock.owned(), r.pttl("lock") > 30000], [True, True, True])
    equal(elsewhere.exists("lock"), 0)
    # A rate limiter, called by its SHA-1: alone and in a pipeline.
    limiter = r.register_script("local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n <= tonumber(ARGV[2])")
    equal([limiter(keys=["rate"], args=[60, 3]) for _ in range(5)], [1, 1, 1, None, None])
    with elsewhere.pipeline(transaction=True) as pipe:
        limiter(keys=["rate:other"], args=[60, 1], client=pipe)
        limiter(keys=["rate:other"], args=[60, 1], client=pipe)
        equal(pipe.get("rate:other").execute(), [1, None, "2"])
    # A message that is published at another node.
    channel = r.pubsub(ignore_subscribe_messages=False)
    channel.subscribe("news"), channel.psubscribe("n*")
    equal([channel.get_message(timeout=REPLY_SECONDS)["type"] for _ in range(2)], ["subscribe", "psubscribe"])
    equal(elsewhere.publish("news", "hello"), 2)
    heard = [channel.get_message(timeout=REPLY_SECONDS) for _ in range(2)]
    equal([(m["type"], m["channel"], m["data"]) for m in heard], [("message", "news", "hello"), ("pmessage", "news", "hello")])
    channel.close(), elsewhere.close()


def test_typical_uses_of_all_types(cluster, r, node, protocol):
    # A session: a hash that expires.
    equal(r.hset("session:1", mapping={"user": "alice", "visits": 1}), 2)
    equal([r.expire("session:1", 100), r.hincrby("session:1", "visits", 2), r.ttl("session:1") > 90], [True, 3, True])
    equal(r.hgetall("session:1"), {"user": "alice", "visits": "3"})
    equal([r.hmget("session:1", "user", "none"), r.hdel("session:1", "user"), r.hlen("session:1")], [["alice", None], 1, 1])
    # A leaderboard, queried for ranks, scores and ranges.
    equal(r.zadd("board", {f"player{n}": n * 1.5 for n in range(500)}), 500)
    equal(r.zincrby("board", 10000, "player7"), 10010.5)
    top = r.zrevrange("board", 0, 1, withscores=True)  # pairs are lists in RESP3
    equal([tuple(pair) for pair in top], [("player7", 10010.5), ("player499", 748.5)])
    equal([r.zrevrank("board", "player7"), r.zrank("board", "player0"), r.zscore("board", "none")], [0, 0, None])
    equal(r.zrangebyscore("board", "(3", 6), ["player3", "player4"])
    # A job queue: jobs move to workers' lists on other shards, and one transaction logs what is done.
    equal(r.rpush("queue", *[f"job{n}" for n in range(300)]), 300)
    taken = [r.lmove("queue", f"worker:{n % 3}", "LEFT", "RIGHT") for n in range(6)]
    equal(taken, [f"job{n}" for n in range(6)])
    with r.pipeline(transaction=True) as pipe:
        pipe.lrem("worker:1", 1, "job1").sadd("done", "job1").zadd("done:at", {"job1": 5}).llen("queue")
        equal(pipe.execute(), [1, 1, 1, 294])
    equal([r.lrange(f"worker:{n}", 0, -1) for n in range(3)], [["job0", "job3"], ["job4"], ["job2", "job5"]])
    # Tags: set operations over several shards.
    r.sadd("tag:a", "x", "y", "z"), r.sadd("tag:b", "y", "z"), r.sadd("tag:c", "z")
    equal([set(r.sinter("tag:a", "tag:b")), set(r.sdiff("tag:a", "tag:b", "tag:c"))], [{"y", "z"}, {"x"}])
    equal([r.sunionstore("tag:all", "tag:b", "tag:c"), set(r.smembers("tag:all"))], [2, {"y", "z"}])
    equal(tuple(r.zunion({"board": 1, "done:at": 2}, withscores=True)[-1]), ("player7", 10010.5))
    # Iterating over collections.
    equal(dict(r.hscan_iter("session:1")), {"visits": "3"})
    equal(len(dict(r.zscan_iter("board", count=50))), 500)
    equal(set(r.sscan_iter("tag:a")), {"x", "y", "z"})
    raises(ResponseError, "WRONGTYPE", lambda: r.get("board"))
    raises(ResponseError, "not supported", lambda: r.execute_command("FAILOVER"))


def test_the_client_cache_follows_writes_on_other_nodes(cluster, r, node, protocol):
    if protocol == 2:
        return
    other = cluster.client((node + 1) % NODES)
    reader = cluster.client(node, protocol=3, cache_config=CacheConfig())
    try:
        other.hset("hash", "field", "1")
        for value in ("1", "2", "3"):
            other.set("copied", value)
            deadline = time.monotonic() + 5
            while reader.get("copied") != value:
                assert time.monotonic() < deadline, "the client still uses an old copy"
            equal(reader.get_cache().size > 0, True)
        equal(reader.hgetall("hash"), {"field": "1"})
        other.flushall()
        deadline = time.monotonic() + 5
        while reader.get("copied") is not None or reader.hgetall("hash"):
            assert time.monotonic() < deadline, "the client still uses old copies"
    finally:
        reader.close()
        other.close()


def test_binary_values(cluster, r, node, protocol):
    raw = redis.Redis(port=cluster.ports[node], protocol=protocol, socket_timeout=REPLY_SECONDS)
    key, value = b"\x00\r\n\xff", bytes(range(256)) * 200
    equal(raw.set(key, value), True)
    equal(raw.get(key), value)
    equal(raw.set(b"", b""), True)
    equal(raw.mget(key, b"", b"absent"), [value, b"", None])
    raw.close()


def test_hello_selects_the_protocol(cluster, r, node, protocol):
    hello = r.execute_command("HELLO", protocol)
    if protocol == 2:
        hello = dict(zip(hello[::2], hello[1::2]))
    equal(hello["proto"], protocol)
    raises(ResponseError, "NOPROTO", lambda: r.execute_command("HELLO", 9))
    with cluster.client(node, protocol, client_name="quorate-test") as named:
        equal(named.client_getname(), "quorate-test")


def test_a_write_is_read_on_every_node(cluster, r, node, protocol):
    others = [cluster.client(other, protocol) for other in range(NODES)]
    for i in range(20):
        r.set(f"seen:{i}", i)
        equal([other.get(f"seen:{i}") for other in others], [str(i)] * NODES)
    for other in others:
        other.close()


def test_pipeline_keeps_order(cluster, r, node, protocol):
    with r.pipeline(transaction=False) as pipe:
        wanted = []
        for i in range(250):
            pipe.set(f"p:{i % 40}", i).get(f"p:{i % 40}").incr("p:count").echo(f"e{i}")
            wanted += [True, str(i), i + 1, f"e{i}"]
        equal(len(pipe), 1000)
        equal(pipe.execute(), wanted)
    with r.pipeline(transaction=False) as pipe:
        pipe.set("p:text", "abc").incr("p:text").get("p:text")
        first, second, third = pipe.execute(raise_on_error=False)
        equal([first, type(second), third], [True, ResponseError, "abc"])


def test_transaction_over_shards(cluster, r, node, protocol):
    for turn in range(5):
        with r.pipeline(transaction=True) as pipe:
            for i, key in enumerate(SPREAD):
                pipe.set(key, f"{turn}:{i}").strlen(key).get(key)
            wanted = [x for i in range(len(SPREAD)) for x in (True, len(f"{turn}:{i}"), f"{turn}:{i}")]
            equal(pipe.execute(), wanted)
    with r.pipeline(transaction=True) as pipe:
        for key in SPREAD:
            pipe.get(key)
        equal(pipe.execute(), [f"4:{i}" for i in range(len(SPREAD))])
    with r.pipeline(transaction=True) as pipe:
        pipe.mget(SPREAD[:2]).delete(*SPREAD).exists(*SPREAD).ping()
        equal(pipe.execute(), [["4:0", "4:1"], len(SPREAD), 0, True])


def test_readers_see_whole_transactions(cluster, r, node, protocol):
    """A writer sets all keys to the same number. A reader at another node must never see two different ones."""
    stop = threading.Event()

    def write():
        try:
            with cluster.client(node, protocol) as writer:
                for i in range(60):
                    pipe = writer.pipeline(transaction=True)
                    for key in SPREAD:
                        pipe.set(key, i)
                    pipe.execute()
        finally:
            stop.set()

    def read():
        with cluster.client((node + 1) % NODES, protocol) as reader:
            last = -1
            while not stop.is_set():
                pipe = reader.pipeline(transaction=True)
                for key in SPREAD:
                    pipe.get(key)
                for values in (pipe.execute(), reader.mget(SPREAD)):
                    equal(len(set(values)), 1)
                    now = -1 if values[0] is None else int(values[0])
                    assert now >= last, f"the value went back from {last} to {now}"
                    last = now

    in_threads([write, read])
    equal(r.mget(SPREAD), ["59"] * len(SPREAD))


def test_watch_conflict(cluster, r, node, protocol):
    other = cluster.client((node + 1) % NODES, protocol)
    for touch in (lambda: other.set("w", "theirs"), lambda: other.delete("w"), lambda: other.expire("w", 100)):
        r.set("w", "0")
        with r.pipeline() as pipe:
            pipe.watch("w", "w:unrelated")
            touch()
            pipe.multi()
            pipe.set("w:mine", "1").set("w:mine2", "1")
            raises(WatchError, "Watched variable changed", pipe.execute)
        equal(r.exists("w:mine", "w:mine2"), 0)
    other.close()


def test_watch_without_conflict(cluster, r, node, protocol):
    r.set("w", "0")
    with r.pipeline() as pipe:
        pipe.watch("w", "w:absent")
        equal(pipe.get("w"), "0")
        r.set("w:else", "1")  # another key
        pipe.multi()
        pipe.set("w", "1").get("w:else")
        equal(pipe.execute(), [True, "1"])
        pipe.watch("w")
        r.set("w", "2")
        pipe.unwatch()
        pipe.multi()
        pipe.incr("w")
        equal(pipe.execute(), [3])


def gone(r, key, lifetime):
    """Waits until a key has expired. Fails if that takes 5 s longer than its lifetime."""
    limit = time.monotonic() + lifetime + 5
    while r.exists(key):
        assert time.monotonic() < limit, f"{key} has not expired"


def test_watch_sees_a_key_expire(cluster, r, node, protocol):
    r.set("w:short", "0", px=500)
    with r.pipeline() as pipe:
        pipe.watch("w:short")
        gone(r, "w:short", 0.5)
        pipe.multi()
        pipe.set("w:mine", "1")
        raises(WatchError, "Watched variable changed", pipe.execute)
    equal(r.exists("w:mine"), 0)


def test_watch_retry_loops_lose_no_increment(cluster, r, node, protocol):
    loops, times = [increment_by_transaction, increment_by_watch], 15
    clients = [cluster.client(node, protocol) for _ in range(THREADS)]
    in_threads([lambda i=i: loops[i % 2](clients[i], "sum", times) for i in range(THREADS)])
    equal(r.get("sum"), str(THREADS * times))
    equal(r.get("sum:times"), str(THREADS // 2 * times))
    for client in clients:
        client.close()


def test_bad_command_aborts_the_transaction(cluster, r, node, protocol):
    r.set("x", "before")
    with r.pipeline(transaction=True) as pipe:
        pipe.set("x", "after").execute_command("NOSUCH").set("y", "1")
        raises(ResponseError, "unknown command 'NOSUCH'", pipe.execute)
    equal(r.mget("x", "y"), ["before", None])
    # The same without a pipeline object: EXEC itself must reply EXECABORT and end MULTI.
    with cluster.client(node, protocol, single_connection_client=True) as one:
        one.set_response_callback("SET", lambda reply, **_: reply)  # otherwise QUEUED becomes a bool
        equal(one.execute_command("MULTI"), "OK")
        equal(one.execute_command("SET", "x", "after"), "QUEUED")
        raises(ResponseError, "wrong number of arguments for 'get' command", lambda: one.execute_command("GET"))
        raises(ExecAbortError, "previous errors", lambda: one.execute_command("EXEC"))
        equal(one.get("x"), "before")
        raises(ResponseError, "EXEC without MULTI", lambda: one.execute_command("EXEC"))
        equal(one.execute_command("MULTI"), "OK")
        equal(one.execute_command("SET", "x", "after"), "QUEUED")
        equal(one.execute_command("DISCARD"), "OK")
        equal(one.get("x"), "before")


def test_an_error_inside_exec_stops_no_other_command(cluster, r, node, protocol):
    with r.pipeline(transaction=True) as pipe:
        pipe.set("e:text", "abc").incr("e:text").set("e:other", "1").incr("e:count").rename("absent", "z").get("e:text")
        got = pipe.execute(raise_on_error=False)
    equal([type(got[1]), type(got[4])], [ResponseError, ResponseError])
    equal(str(got[1]), "value is not an integer or out of range")
    equal(str(got[4]), "no such key")
    equal([got[0], got[2], got[3], got[5]], [True, True, 1, "abc"])
    equal(r.mget("e:text", "e:other", "e:count"), ["abc", "1", "1"])


def test_scan_returns_every_key_once(cluster, r, node, protocol):
    wanted = sorted(f"scan:{i:04}" for i in range(2000))
    r.mset({key: "x" for key in wanted[:1000]})
    with r.pipeline(transaction=False) as pipe:
        for key in wanted[1000:]:
            pipe.set(key, "x")
        pipe.execute()
    equal(r.dbsize(), 2000)
    for count in (10, 333, 5000):
        equal(sorted(r.scan_iter(count=count)), wanted)
    equal(sorted(r.scan_iter(match="scan:19*", count=100)), wanted[1900:])
    equal(sorted(r.scan_iter(_type="string", count=500)), wanted)
    equal(sorted(r.keys("scan:000?")), wanted[:10])
    assert r.randomkey() in set(wanted)


def test_expiry(cluster, r, node, protocol):
    others = [cluster.client(other, protocol) for other in range(NODES)]
    r.set("t", "1", px=1000)
    r.set("t:kept", "1", ex=100)
    equal([r.ttl("t:kept") in (99, 100), r.ttl("absent"), r.persist("t:kept"), r.ttl("t:kept")], [True, -2, True, -1])
    assert 0 < r.pttl("t") <= 1000, r.pttl("t")
    equal([other.get("t") for other in others], ["1"] * NODES)
    gone(r, "t", 1)
    for _ in range(3):
        equal([other.get("t") for other in others], [None] * NODES)
    equal([r.exists("t"), r.ttl("t"), r.dbsize()], [0, -2, 1])
    equal([r.expire("t:kept", 100, nx=True), r.expire("t:kept", 200, nx=True)], [True, False])
    equal([r.set("t:kept", "2", keepttl=True), r.ttl("t:kept") > 90], [True, True])
    equal([r.set("t:kept", "3"), r.ttl("t:kept")], [True, -1])
    equal([r.getex("t:kept", px=50), r.pexpire("absent", 10)], ["3", False])
    gone(r, "t:kept", 0.05)
    for other in others:
        other.close()


# ------------------------------------------------------------------------------------ tests that use all nodes, run once


def test_watch_retry_loops_over_all_nodes_lose_no_increment(cluster):
    with cluster.client(0) as r:
        r.flushall()
        loops, times = [increment_by_transaction, increment_by_watch], 100
        clients = [cluster.client(i % NODES, protocol=2 + i % 2) for i in range(THREADS)]
        in_threads([lambda i=i: loops[i % 2](clients[i], "sum", times) for i in range(THREADS)])
        equal(r.get("sum"), str(THREADS * times))
        for client in clients:
            client.close()


def main():
    assert redis.VERSION[0] == 5, f"this needs redis-py 5, not {redis.__version__}"
    tests = [test for name, test in {**globals(), **vars(databases)}.items() if name.startswith("test_")]
    on_each_node = [test for test in tests if test.__code__.co_argcount == 4]
    passed, failed = 0, []

    def attempt(name, call):
        nonlocal passed
        begun = time.monotonic()
        try:
            call()
        except Exception:
            failed.append(name)
            traceback.print_exc(file=sys.stdout)
            print(f"FAILED {name}", flush=True)
        else:
            passed += 1
            print(f"ok     {name} ({time.monotonic() - begun:.2f} s)", flush=True)

    def on_node(test, node, protocol):
        with cluster.client(node, protocol) as r:
            r.flushall()
            test(cluster, r, node, protocol)

    # When the caller sends SIGTERM, for example after a time limit, the cluster must end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="quorate-redis-py.") as folder:
        cluster = Cluster(pathlib.Path(folder))
        try:
            for test in on_each_node:
                for node in range(NODES):
                    for protocol in (2, 3):
                        name = f"{test.__name__} on node {node + 1}, RESP{protocol}"
                        attempt(name, lambda test=test, node=node, p=protocol: on_node(test, node, p))
            for test in tests:
                if test not in on_each_node:
                    attempt(test.__name__, lambda test=test: test(cluster))
            attempt("SIGTERM stops it with exit code 0", cluster.terminate)
            if failed:
                cluster.print_logs()
        finally:
            cluster.stop()
    for name in failed:
        print(f"FAILED {name}")
    print(f"{passed} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
