#!/usr/bin/env python3
"""Tests what only the package for Python has, and packages.py therefore can't reach. It runs where src/clients/python/check has installed it:

QUORATE_BIN=target/debug/quorate DIR/venv/bin/python tests/clients/python_package.py
"""

import asyncio
import contextlib
import inspect
import multiprocessing
import pathlib
import pickle
import queue
import subprocess
import sys
import tempfile
import traceback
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

    def hang(self, is_hanging=True):
        for proxy in self.net.proxies:
            proxy.is_silent = is_hanging
        self.net.mute_all()

    def test_urls_name_several_nodes(self):
        for url, nodes in (
            ("redis://shop:p%40ss,word@a:1,b,[::1]:3/3", ["a:1", "b:6379", "[::1]:3"]),
            ("rediss://shop:p%40ss,word@[::1]/3?node=b:2&node=[::2]:3", ["[::1]:6379", "b:2", "[::2]:3"]),
            ("redis://?db=3&username=shop&password=p@ss,word", ["localhost:6379"]),
        ):
            for kind in (quorate.Redis, quorate.asyncio.Redis, quorate.ConnectionPool, quorate.asyncio.ConnectionPool):
                made = kind.from_url(url, deadline=7)
                pool = getattr(made, "connection_pool", made)
                options = pool.connection_kwargs
                self.assertEqual([options["cluster"].given, options["cluster"].deadline], [nodes, 7])
                self.assertEqual([options["username"], options["password"], options["db"]], ["shop", "p@ss,word", 3])
                self.assertEqual("SSL" in pool.connection_class.__name__, url.startswith("rediss"))

    def test_a_deadline_ends_before_the_cluster_may_forget_a_write(self):
        for kind in (quorate.Redis, quorate.asyncio.Redis):
            kind(["a:1"], deadline=599)
            self.assertRaisesRegex(ValueError, "below 600", kind, ["a:1"], deadline=600)
            self.assertRaisesRegex(ValueError, "below 600", kind.from_url, "redis://a:1?deadline=inf")

    def test_errors_about_urls_show_no_password(self):
        ends = ("@a:1,,b:2", "@a:x", "/x@a:1", "?x@a:1", "#x@a:1", "", "@a:1?node=", "@a:1?deadline=soon", "@[::1")
        for url in [f"redis://shop:{self.key}{end}" for end in ends] + [f"http://:{self.key}@a"]:
            for make in (quorate.Redis.from_url, quorate.Redis):
                with self.assertRaises(ValueError) as caught:
                    make(url)
                self.assertNotIn(self.key, "".join(traceback.format_exception(caught.exception)))

    def test_a_plain_client_with_our_pool_ends_only_reads_at_the_timeout(self):
        """As in Django. The pool has to connect before it knows the command."""
        pool = quorate.ConnectionPool.from_url(f"redis://{self.net.addresses[0]}", socket_timeout=0.2, health_check_interval=30)
        client = self.enterContext(redis.Redis.from_pool(pool))
        self.hang()
        self.assertRaises(redis.TimeoutError, client.get, self.key)
        with ThreadPoolExecutor() as threads:
            write = threads.submit(client.incr, self.key)
            wait_until("the write has outlasted the timeout", lambda: len(self.net.heard()) > 2)
            self.hang(False)
            self.assertEqual(write.result(), 1)

    def test_a_full_pool_ends_only_reads_at_the_timeout(self):
        for pool in (redis.ConnectionPool(max_connections=1, socket_timeout=0.1), redis.BlockingConnectionPool(1, socket_timeout=0.1)):
            self.key = uuid.uuid4().hex
            client = self.client(connection_pool=pool)
            with ThreadPoolExecutor() as threads:
                pop = threads.submit(client.blpop, self.key)
                self.wait_until_sent()
                writes = [threads.submit(client.incr, f"{self.key}:n"), threads.submit(quorate.run_transaction, client, self.add)]
                for _ in range(3):
                    self.assertRaises(redis.TimeoutError, client.get, self.key)
                self.assertFalse(any(write.done() for write in writes))
                self.cluster.call("RPUSH", self.key, "a")
                self.assertEqual([pop.result()[1], sorted(write.result() for write in writes)], [b"a", [1, 2]])
            self.assertEqual(client.incr(f"{self.key}:n"), 3)

    def add(self, client):
        return client.incr(f"{self.key}:n")

    def test_a_full_pool_of_asyncio_ends_only_reads_at_the_timeout(self):
        async def run():
            async with quorate.asyncio.Redis(self.net.addresses, max_connections=1, socket_timeout=0.1) as client:
                pop = asyncio.create_task(client.blpop(self.key))
                await asyncio.to_thread(self.wait_until_sent)
                calls = (self.add(client), self.add(client), quorate.asyncio.run_transaction(client, self.add))
                cancelled, *writes = map(asyncio.create_task, calls)
                for _ in range(3):
                    with self.assertRaises(redis.TimeoutError):
                        await client.get(self.key)
                cancelled.cancel()
                self.cluster.call("RPUSH", self.key, "a")
                return [(await pop)[1], sorted(await asyncio.gather(*writes)), await self.add(client)]

        self.assertEqual(asyncio.run(run()), [b"a", [1, 2], 3])

    def test_a_full_pool_ends_a_write_at_the_deadline(self):
        client = self.client(max_connections=1, deadline=0.1)
        with client.client():
            self.assertRaisesRegex(redis.ConnectionError, "busy", client.incr, self.key)
        self.assertEqual(client.incr(self.key), 1)

    def test_a_lone_exec_is_a_write(self):
        client = self.client(single_connection_client=True, socket_timeout=1)
        client.execute_command("MULTI")
        client.execute_command("INCR", self.key)
        with self.net.cutting(Place.SILENCE, word="EXEC", times=1):
            self.assertEqual(client.execute_command("EXEC"), [1])

    def test_a_connection_that_is_lost_after_watch_is_no_conflict(self):
        """arq takes a conflict for a duplicate, and drops the job."""

        async def run():
            async with quorate.asyncio.Redis(self.net.addresses, deadline=0.1) as client, client.pipeline() as pipeline:
                await pipeline.watch(self.key)
                self.net.proxies[0].is_down = True
                self.net.cut_all()
                await asyncio.to_thread(wait_until, "it has given up", pipeline.connection._reader.at_eof)
                pipeline.multi()
                await pipeline.incr(self.key).execute()

        self.assertRaises(redis.ConnectionError, asyncio.run, run())

    def test_no_transaction_runs_on_a_later_connection_than_its_watch(self):
        """The application gets over a failed read, and redis-py connects again."""

        async def result(reply):
            return await reply if inspect.isawaitable(reply) else reply

        async def run(client):
            pipeline = client.pipeline()
            await result(pipeline.watch(self.key))
            with self.net.cutting(Place.SILENCE, word="GET", times=1), self.assertRaises(redis.TimeoutError):
                await result(pipeline.get(self.key))
            self.cluster.call("SET", self.key, "theirs")
            await result(pipeline.watch("another"))
            pipeline.multi()
            with self.assertRaisesRegex(redis.ConnectionError, "after WATCH"):
                await result(pipeline.set(self.key, "ours").execute())
            self.assertEqual(await result(pipeline.get(self.key).execute()), [b"theirs"])
            await result(getattr(client, "aclose", client.close)())

        for kind in (quorate.Redis, quorate.asyncio.Redis):
            with self.subTest(kind=kind.__module__):
                asyncio.run(run(kind(self.net.addresses, socket_timeout=2)))

    def test_a_process_settles_its_step_before_it_exits(self):
        program = """if True:
            import asyncio, sys, quorate
            async def main():
                pop = asyncio.create_task(quorate.asyncio.Redis(sys.argv[1]).lpop(sys.argv[2]))
                await asyncio.to_thread(sys.stdin.read)
            asyncio.run(main())
        """
        self.cluster.call("RPUSH", self.key, "a")
        command = [sys.executable, "-c", program, self.net.addresses[0], self.key]
        with self.net.cutting(Place.SILENCE, word=self.key, times=1) as cuts, subprocess.Popen(command, stdin=subprocess.PIPE):
            wait_until("the element is popped", lambda: cuts.ids)
        self.assertEqual(self.cluster.call("LRANGE", self.key, 0, -1), ["a"])

    def test_a_child_process_waits_for_the_abandoned_step_of_its_parent(self):
        client = self.client(deadline=0.2)
        client.ping()
        self.net.refuses_abandons = True
        with self.net.cutting(Place.LATE_REQUEST, word="old", times=1, then=lambda link: self.net.banned.add(link.session)):
            self.assertRaises(quorate.UnknownOutcomeError, client.set, self.key, "old")
            direct = quorate.Redis(f"127.0.0.1:{self.cluster.ports[0]}")
            child = multiprocessing.get_context("fork").Process(target=direct.set, args=[self.key, "new"])
            child.start()
            child.join()
        self.net.refuses_abandons = False
        self.assertEqual([child.exitcode, self.client().getdel(self.key)], [0, b"new"])

    def test_bad_arguments_are_refused(self):
        for arguments in ([[]], [["127.0.0.1"]], [["127.0.0.1:65536"]], [self.net.addresses, 0]):
            self.assertRaises(ValueError, quorate.Redis, *arguments)


if __name__ == "__main__":
    unittest.main()
