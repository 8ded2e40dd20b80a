#!/usr/bin/env python3
"""Tests what only the package for Python has, and packages.py therefore can't reach. It runs where src/clients/python/check has installed it:

QUORATE_BIN=target/debug/quorate DIR/venv/bin/python tests/clients/python_package.py
"""

import asyncio
import contextlib
import multiprocessing
import pathlib
import pickle
import queue
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

import quorate
import redis

from support.cuts import Network, Place, has_word
from support.two_ports import Cluster
from support.wait import wait_until


class Package(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(contextlib.closing(Cluster(folder / "cluster", 1)))
        cls.cluster.wait_ready()

    def setUp(self):
        self.net = self.enterContext(contextlib.closing(Network(self.cluster)))
        self.key = uuid.uuid4().hex

    def client(self, **options):
        return self.enterContext(quorate.Redis(self.net.addresses, **options))

    def wait_until_sent(self):
        wait_until("the command is at the node", lambda: any(has_word(link.sent, self.key) for link in self.net.links))

    def test_a_cache_sees_changes_also_across_a_failover(self):
        client = self.client(protocol=3, cache_config=redis.cache.CacheConfig())
        for value in range(5):
            if value == 2:
                self.net.cut_all()
            if value == 4:
                self.net.mute_all()
            self.cluster.call("SET", self.key, value)
            wait_until("the cache is fresh", lambda value=value: int(client.get(self.key)) == value)
            self.assertEqual(client.get_cache().size, 1)

    def test_subscriptions_need_no_read(self):
        pubsub = self.enterContext(self.client().pubsub())
        pubsub.subscribe("other")
        pubsub.subscribe(self.key)
        wait_until("it has subscribed", lambda: self.cluster.call("PUBLISH", self.key, "m"))
        self.assertEqual([pubsub.get_message(timeout=60)["data"] for _ in range(3)], [1, 2, b"m"])
        self.assertIsNone(pubsub.get_message())

    def test_one_thread_subscribes_while_another_polls(self):
        pubsub, messages = self.client().pubsub(), queue.Queue()
        pubsub.subscribe(other=messages.put)
        thread = pubsub.run_in_thread(0.01, daemon=True)
        for n in range(20):
            pubsub.subscribe(**{f"{self.key}:{n}": messages.put})
        wait_until("it has subscribed", lambda: self.cluster.call("PUBLISH", f"{self.key}:19", "m"))
        self.assertEqual(messages.get(timeout=60)["data"], b"m")
        thread.stop()
        thread.join()

    def test_a_child_process_has_its_own_session(self):
        for client in (self.client(), self.client(single_connection_client=True)):
            client.set(self.key, 0)
            child = multiprocessing.get_context("fork").Process(target=client.incr, args=[self.key])
            child.start()
            child.join()
            with self.net.cutting(Place.BEFORE_REPLY):
                self.assertEqual(client.incr(self.key), 2)

    def test_all_ways_to_make_a_client_resume(self):
        pool = self.client().connection_pool
        kind, cluster = pickle.loads(pickle.dumps((pool.connection_class, pool.connection_kwargs["cluster"])))
        clients = [
            quorate.Redis(connection_pool=redis.ConnectionPool(connection_class=kind, cluster=cluster)),
            quorate.Redis.from_url(f"redis://{self.net.addresses[0]}"),
            self.client(connection_pool=redis.BlockingConnectionPool(2)),
            self.client(socket_timeout=1e-6).client(),
        ]
        for count, client in enumerate(clients, 1):
            with client, self.net.cutting(Place.BEFORE_REPLY, word=self.key):
                self.assertEqual(client.incr(self.key), count)

    def test_a_pipeline_that_ends_halfway_is_not_repeated(self):
        with self.assertRaises(redis.ConnectionError):
            self.client().pipeline(transaction=False).incr(self.key).quit().incr(self.key).execute()
        self.assertEqual(self.cluster.call("GET", self.key), "1")

    def test_closing_ends_the_pop_of_another_thread(self):
        with ThreadPoolExecutor() as threads, self.client() as client:
            pop = threads.submit(client.blpop, self.key)
            self.wait_until_sent()
        self.assertIsInstance(pickle.loads(pickle.dumps(pop.exception())), quorate.UnknownOutcomeError)

    def test_a_cancelled_task_leaves_the_client_usable(self):
        async def run():
            async with quorate.asyncio.Redis(self.net.addresses) as client:
                pop = asyncio.create_task(client.blpop(self.key))
                await asyncio.to_thread(self.wait_until_sent)
                pop.cancel()
                await asyncio.wait([pop])
                return await client.echo("next")

        self.assertEqual(asyncio.run(run()), b"next")

    def test_a_load_and_a_hit_have_the_same_type(self):
        for decodes, loaded, wanted in ((False, b"\0\xff", b"\0\xff"), (False, "ö", "ö".encode()), (True, b"row", "row"), (True, 0, "0")):
            client = self.enterContext(redis.Redis("127.0.0.1", self.cluster.ports[0], decode_responses=decodes))
            for load in (lambda loaded=loaded: loaded, self.fail):
                self.assertEqual(quorate.get_or_load(client, self.key, load, ttl=600), wanted)
            client.delete(self.key)

    def test_a_loaded_value_that_the_client_cannot_read_is_refused(self):
        client = self.client(decode_responses=True)
        for load, error in ((dict, redis.DataError), (lambda: b"\xff", UnicodeDecodeError)):
            self.assertRaises(error, quorate.get_or_load, client, self.key, load, ttl=600)
            self.assertEqual(self.cluster.call("EXISTS", self.key), 0)

    def test_get_or_load_bypasses_the_clients_cache(self):
        client = self.client(protocol=3, cache_config=redis.cache.CacheConfig())
        for row in (b"1", b"2", b"3"):
            self.assertEqual(quorate.get_or_load(client, self.key, lambda row=row: row, ttl=600), row)
            self.assertEqual(quorate.get_or_load(client, self.key, self.fail, ttl=600), row)
            self.assertEqual(client.get_cache().size, 0)
            self.cluster.call("DEL", self.key)

    def test_a_cancelled_load_releases_its_lease(self):
        async def load():
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        async def run():
            async with quorate.asyncio.Redis(self.net.addresses) as client:
                await quorate.asyncio.get_or_load(client, self.key, load, ttl=600)

        self.assertRaises(asyncio.CancelledError, asyncio.run, run())
        self.assertEqual(self.cluster.call("EXISTS", self.key), 0)

    def test_bad_arguments_are_refused(self):
        for arguments in ([[]], [["127.0.0.1"]], [["127.0.0.1:65536"]], [self.net.addresses, 0]):
            self.assertRaises(ValueError, quorate.Redis, *arguments)


if __name__ == "__main__":
    unittest.main()
