#!/usr/bin/env python3
"""Tests how threads, tasks and child processes share the loads of `get_or_load`. It runs where src/clients/python/check has installed it:

QUORATE_BIN=target/debug/quorate DIR/venv/bin/python tests/clients/python_loading.py
"""

import asyncio
import contextlib
import multiprocessing
import pathlib
import queue
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import quorate
import redis
from quorate._flights import FLIGHTS

from cluster_port import cluster_ports, with_cluster_ports
from support.nodes import Nodes
from support.two_ports import Cluster
from support.wait import wait_until

LONG = 300  # outlasts any test
SECONDS = 30


class Loading(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(contextlib.closing(Cluster(folder / "cluster", 1)))
        cls.cluster.wait_ready()
        cls.nodes = [f"127.0.0.1:{cls.cluster.ports[0]}"]

    def setUp(self):
        self.key = uuid.uuid4().hex
        self.addCleanup(lambda: self.assertEqual(FLIGHTS._current, {}))
        self.client = self.connect()
        self.threads = self.enterContext(ThreadPoolExecutor(32))

    def connect(self, **options):
        return self.enterContext(quorate.Redis(self.nodes, **options))

    def get(self, load, client=None, **options):
        return quorate.get_or_load(client or self.client, self.key, load, **{"ttl": LONG, "lease": LONG, **options})

    def slow(self, client=None, **options):
        """Starts a call, and waits until it loads. Returns a function that gives the loader its row, and returns the call's result."""
        begun, rows = threading.Event(), queue.Queue()
        call = self.threads.submit(self.get, lambda: begun.set() or rows.get(), client, **options)
        self.addCleanup(rows.put, None)
        self.assertTrue(begun.wait(SECONDS))
        return lambda row: rows.put(row) or call.result(SECONDS)

    def reads(self):
        return self.client.info("commandstats").get("cmdstat_get", {}).get("calls", 0)

    def waiters(self, count, load, client=None, **options):
        """Returns when they have read the key."""
        before = self.reads()
        calls = [self.threads.submit(self.get, load, client, **options) for _ in range(count)]
        wait_until("they have read", lambda: self.reads() >= before + count)
        return calls

    def test_clients_of_other_databases_share_nothing(self):
        """Without leases, nothing in the keys would tell these loads apart."""
        single = self.enterContext(self.client.client())
        single.select(2)
        self.addCleanup(single.connection.disconnect)
        self.addCleanup(self.cluster.call, "CONFIG", "SET", "maxmemory", 0)
        self.cluster.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1)
        finishers = [self.slow(client) for client in (self.client, self.connect(db=1), single)]
        self.assertEqual([finish(f"{db}") for db, finish in enumerate(finishers)], [b"0", b"1", b"2"])

    def test_a_child_process_waits_for_no_thread_of_its_parent(self):
        finish = self.slow()
        self.client.pexpire(self.key, LONG * 1000)  # ends the lease, so another process takes over
        child = multiprocessing.get_context("fork").Process(target=self.get, args=[lambda: "child"])
        child.start()
        self.addCleanup(child.kill)
        child.join(SECONDS)
        self.assertEqual([child.exitcode, finish("parent"), self.client.get(self.key)], [0, b"parent", b"child"])

    def test_a_loader_may_ask_for_its_own_key_and_for_others(self):
        def outer():
            return self.get(lambda: quorate.get_or_load(self.client, self.key + "part", lambda: "inner", ttl=LONG)) + b" outer"

        self.assertEqual(self.threads.submit(self.get, outer).result(SECONDS), b"inner outer")
        self.assertEqual(self.client.mget(self.key, self.key + "part"), [b"inner outer", b"inner"])

    def test_one_waiter_takes_over_from_a_slow_thread_and_the_first_row_counts(self):
        first, loads, may_end = self.slow(lease=2), [], threading.Event()
        self.addCleanup(may_end.set)
        calls = self.waiters(8, lambda: loads.append(1) or str(may_end.wait()), lease=2)
        wait_until("one has taken over", lambda: loads)
        self.assertEqual(first("first"), b"first")
        wait_until("the others have the first row", lambda: sum(call.done() for call in calls) == 7, SECONDS)
        self.assertEqual([[call.result() for call in calls if call.done()], loads], [[b"first"] * 7, [1]])

    def test_waiters_do_not_get_the_error_of_another_loader(self):
        finish, loads = self.slow(), []
        calls = self.waiters(8, lambda: loads.append(1) or "row")
        self.assertRaises(redis.DataError, finish, {})
        self.assertEqual([[call.result(SECONDS) for call in calls], loads], [[b"row"] * 8, [1]])

    def test_cancelling_the_loader_or_a_waiter_leaves_the_others_their_row(self):
        async def run():
            async def load():
                loads.append(asyncio.current_task())
                await may_end.wait()
                return "row"

            loads, may_end, before = [], asyncio.Event(), self.reads()
            async with quorate.asyncio.Redis(self.nodes) as client:
                calls = [asyncio.create_task(quorate.asyncio.get_or_load(client, self.key, load, ttl=LONG, lease=LONG)) for _ in range(8)]
                await asyncio.to_thread(wait_until, "all have read", lambda: loads and self.reads() >= before + 8)
                cancelled = [loads[0], next(call for call in calls if call is not loads[0])]
                for call in cancelled:
                    call.cancel()
                await asyncio.wait(cancelled)
                may_end.set()
                return await asyncio.wait_for(asyncio.gather(*set(calls) - set(cancelled)), SECONDS), len(loads)

        self.assertEqual(asyncio.run(run()), ([b"row"] * 6, 2))

    def test_tags_bypass_the_clients_cache(self):
        client, tag = self.connect(protocol=3, cache_config=redis.cache.CacheConfig(), decode_responses=True), self.key + "ä"
        for row in "123":
            for load in (lambda row=row: row, self.fail):
                self.assertEqual(self.get(load, client, tags=iter([tag])), row)
            self.assertEqual([client.get_cache().size, self.client.delete(tag)], [0, 1])

    def test_tags_must_be_a_list_of_names(self):
        for tags in ("tag", b"tag", 7, None, [7], [None], [["tag"]]):
            self.assertRaisesRegex(TypeError, "list of key names", self.get, self.fail, tags=tags)


class ClusterMode(unittest.TestCase):
    """These clients have no pool of their own, and send a command only if its keys are in one slot."""

    @classmethod
    def setUpClass(cls):
        nodes = Nodes(pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory())), with_cluster_ports)
        cls.addClassCleanup(nodes.stop)
        cls.port = cluster_ports(nodes)[0]

    def test_threads_load_and_invalidate(self):
        client = self.enterContext(redis.RedisCluster("127.0.0.1", self.port))
        for key, tags in (("plain", []), ("{shop}page", ["{shop}x", "{shop}y"])):
            for row, wanted in ((None, None), ("old", b"old"), ("other", b"old")):
                self.assertEqual(quorate.get_or_load(client, key, lambda row=row: row, ttl=LONG, tags=tags), wanted)
            client.delete([key, *tags][-1])
            self.assertEqual(quorate.get_or_load(client, key, lambda: "new", ttl=LONG, tags=tags), b"new")

    def test_tasks_share_a_load(self):
        async def run(key, tags):
            async with redis.asyncio.RedisCluster("127.0.0.1", self.port) as client:
                load = partial(client.incr, f"{key}:loads")
                return await asyncio.gather(*(quorate.asyncio.get_or_load(client, key, load, ttl=LONG, tags=tags) for _ in range(8)))

        for key, tags in (("async", []), ("{async}page", ["{async}x", "{async}y"])):
            self.assertEqual(asyncio.run(run(key, tags)), [b"1"] * 8)


if __name__ == "__main__":
    unittest.main()
