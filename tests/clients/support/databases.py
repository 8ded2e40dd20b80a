"""Tests of several databases, which redis_py.py runs: those with a `node` on each node, the others once."""

import pathlib
import tempfile
import threading

import redis
from redis.exceptions import WatchError

from support.expect import equal, in_threads, raises
from support.nodes import Nodes
from support.wait import wait_until

# Enough names that each of four shards holds some of them.
NAMES = [f"name:{i}" for i in range(24)]
REPLY_SECONDS = 20
SWAPS = 11  # odd, so that the databases have changed places in the end


def test_a_client_sees_only_its_database(cluster, r, node, protocol):
    with cluster.client(node, protocol, db=4) as four, cluster.next_client(node, protocol, db=4) as other:
        r.mset(dict.fromkeys(NAMES, "zero"))
        with four.pipeline(transaction=False) as pipe:
            for name in NAMES:
                pipe.get(name).set(name, "four")
            equal(pipe.execute(), [None, True] * len(NAMES))
        equal([set(r.mget(NAMES)), set(other.mget(NAMES))], [{"zero"}, {"four"}])
        equal(r.memory_usage(NAMES[0]), four.memory_usage(NAMES[0]))
        with four.pipeline(transaction=True) as pipe:
            equal(pipe.delete(*NAMES[1:]).dbsize().execute(), [len(NAMES) - 1, 1])
        equal([r.dbsize(), other.keys(), list(other.scan_iter())], [len(NAMES), NAMES[:1], NAMES[:1]])


def test_watch_is_about_the_key_of_its_database(cluster, r, node, protocol):
    with cluster.client(node, protocol, db=4) as four, cluster.next_client(node, protocol, db=4) as other:
        four.set("w", "0")
        with four.pipeline() as pipe:
            pipe.watch("w")
            r.set("w", "1")
            pipe.multi()
            equal(pipe.incr("count").execute(), [1])
            pipe.watch("w")
            other.set("w", "1")
            pipe.multi()
            pipe.incr("count")
            raises(WatchError, "Watched variable changed", pipe.execute)
        equal([four.get("count"), r.get("count")], ["1", None])


def test_scripts_run_in_the_database_of_their_client(cluster, r, node, protocol):
    with cluster.client(node, protocol, db=4) as four:
        r.set("s", "zero")
        script = four.register_script("redis.call('set', KEYS[1], ARGV[1]); redis.call('select', 0); return redis.call('get', KEYS[1])")
        equal(script(keys=["s"], args=["four"]), "zero")
        equal([four.get("s"), r.get("s")], ["four", "zero"])


def test_keyspace_events_name_the_database(cluster, r, node, protocol):
    r.config_set("notify-keyspace-events", "KEA")
    channel = cluster.next_client(node, protocol).pubsub()
    try:
        channels = ["__keyevent@0__:set", "__keyevent@4__:set", "__keyspace@4__:k", "__keyevent@4__:expired"]
        channel.subscribe(*channels)
        equal([channel.get_message(timeout=REPLY_SECONDS)["type"] for _ in channels], ["subscribe"] * len(channels))
        with cluster.client(node, protocol, db=4) as four:
            r.set("k", "zero")
            four.set("k", "four", px=50)
            heard = [channel.get_message(timeout=REPLY_SECONDS) for _ in range(6)]
        wanted = [("__keyevent@0__:set", "k"), ("__keyevent@4__:expired", "k"), ("__keyevent@4__:set", "k")]
        wanted += [("__keyspace@4__:k", event) for event in ("expire", "expired", "set")]
        equal(sorted((message["channel"], message["data"]) for message in heard if message), wanted)
    finally:
        channel.close()
        r.config_set("notify-keyspace-events", "")


def test_swapdb_happens_at_one_moment(cluster, r, node, protocol):
    """While two databases change places again and again, a reader at another node finds different values in them, and never a mixture."""
    stop = threading.Event()

    def swap():
        try:
            for _ in range(SWAPS):
                equal(r.swapdb(0, 4), True)
        finally:
            stop.set()

    def read():
        with cluster.next_client(node, protocol) as reader:
            while not stop.is_set():
                assert set(reader.mget(NAMES)) in ({"a"}, {"b"})
                pipe = reader.pipeline(transaction=True)
                pipe.mget(NAMES).select(4).mget(NAMES).select(0)
                zero, _, four, _ = pipe.execute()
                pairs = set(zip(zero, four))
                assert pairs in ({("a", "b")}, {("b", "a")}), pairs

    with cluster.client(node, protocol, db=4) as four:
        r.mset(dict.fromkeys(NAMES, "a"))
        four.mset(dict.fromkeys(NAMES, "b"))
        in_threads([swap, read])
        equal([set(r.mget(NAMES)), set(four.mget(NAMES))], [{"b"}, {"a"}])


def test_flushdb_spares_other_databases(cluster, r, node, protocol):
    with cluster.client(node, protocol, db=4) as four, cluster.next_client(node, protocol, db=5) as five:
        clients = [r, four, five]
        for client in clients:
            client.mset(dict.fromkeys(NAMES, "x"))
        equal(four.flushdb(), True)
        equal([client.dbsize() for client in clients], [len(NAMES), 0, len(NAMES)])
        equal([set(client.mget(NAMES)) for client in clients], [{"x"}, {None}, {"x"}])
        equal(five.flushall(), True)
        equal([client.dbsize() for client in clients], [0, 0, 0])


def test_commands_that_are_newer_than_redis_7(cluster, r, node, protocol):
    """By their names, since this redis-py doesn't know them all."""
    with cluster.client(node, protocol, db=4) as four, cluster.next_client(node, protocol, db=4) as other:
        call = four.execute_command
        r.hset("h", "a", "zero")
        equal(call("HSETEX", "h", "EX", 100, "FIELDS", 2, "a", "1", "b", "2"), 1)
        equal(call("HSETEX", "h", "FNX", "FIELDS", 2, "b", "3", "c", "3"), 0)
        equal(call("HGETEX", "h", "PERSIST", "FIELDS", 2, "b", "none"), ["2", None])
        equal(call("HEXPIRE", "h", 50, "LT", "FIELDS", 3, "a", "b", "none"), [1, 1, -2])
        left = other.execute_command("HTTL", "h", "FIELDS", 2, "a", "b")
        assert all(40 < seconds <= 50 for seconds in left), left
        equal(call("HGETEX", "h", "PX", 50, "FIELDS", 1, "a"), ["1"])
        wait_until("the field expires", lambda: other.hget("h", "a") is None, 5)
        equal([four.hgetall("h"), r.hgetall("h")], [{"b": "2"}, {"a": "zero"}])
        # Compare and set.
        r.set("s", "1")
        four.set("s", "2")
        equal([call("SET", "s", "3", "IFEQ", "1"), other.get("s")], [None, "2"])
        equal([call("SET", "s", "3", "IFEQ", "2"), other.get("s"), r.get("s")], [True, "3", "1"])
        equal([call("SET", "absent", "1", "IFEQ", "1"), four.exists("absent")], [None, 0])


def test_clients_return_to_their_databases_after_their_node_was_restarted(_cluster):
    """On a cluster of its own, whose nodes are processes."""
    with tempfile.TemporaryDirectory() as folder:
        nodes = Nodes(pathlib.Path(folder), kills=True)
        clients = [redis.Redis(port=nodes.ports[0], db=database, decode_responses=True) for database in (0, 4, 5)]
        try:
            for database, client in enumerate(clients):
                client.mset(dict.fromkeys(NAMES, str(database)))
            nodes.kill(1)
            nodes.start(1)
            nodes.wait_ready()
            equal([set(client.mget(NAMES)) for client in clients], [{"0"}, {"1"}, {"2"}])
            equal(clients[1].flushdb(), True)
            equal([set(client.mget(NAMES)) for client in clients], [{"0"}, {None}, {"2"}])
        finally:
            for client in clients:
                client.close()
            nodes.stop()
