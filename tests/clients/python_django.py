#!/usr/bin/env python3
"""Tests `quorate.django.Cache`. It runs where src/clients/python/check has installed it:

QUORATE_BIN=target/debug/quorate DIR/venv/bin/python tests/clients/python_django.py
"""

import asyncio
import contextlib
import json
import pathlib
import random
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

import quorate
import redis
from django.core.cache import CacheHandler
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured
from quorate.django import Cache

from support.ports import free_port
from support.two_ports import Cluster

MARKER = "\0quorate-lease:" + "0" * 32
GRACE_MS = 600_000
YEAR_MS = 365 * 24 * 60 * 60 * 1000


def outcome(cache, method, *args, **options):
    """Calls a method, or its variant for asyncio."""
    try:
        result = getattr(cache, method)(*args, **options)
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except ValueError:
        return ValueError


class Json:
    dumps, loads = staticmethod(json.dumps), staticmethod(json.loads)


class Backend(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(contextlib.closing(Cluster(folder / "cluster", 1)))
        cls.cluster.wait_ready()
        cls.node = f"127.0.0.1:{cls.cluster.ports[0]}"
        settings = {"BACKEND": "quorate.django.Cache", "LOCATION": [f"redis://{cls.node}"], "KEY_PREFIX": "shop"}
        cls.caches = CacheHandler({"default": settings})

    def setUp(self):
        self.cache = self.caches["default"]
        self.cache.clear()

    def pttl(self, name="shop:1:key"):
        return self.cluster.call("PTTL", name)

    def test_a_row_that_is_invalidated_during_its_load_is_not_stored(self):
        def load_and(invalidate):
            return lambda: (invalidate(), "old")[1]

        deletions = (lambda: self.cache.delete("key"), lambda: self.cache.delete_many(["key"]), lambda: self.cluster.call("DEL", "tag"))
        for method in ("get_or_set", "aget_or_set"):
            for invalidate in (*deletions, self.cache.clear):
                self.assertEqual(outcome(self.cache, method, "key", load_and(invalidate), tags=["tag"]), "old")
                self.assertEqual([self.cache.get("key"), outcome(self.cache, method, "key", "new", tags=["tag"])], [None, "new"])
                self.cache.delete("key")
            self.assertEqual([outcome(self.cache, method, "key", lambda: self.cache.delete("key")), "key" in self.cache], [False, False])

    def test_it_answers_like_a_cache_in_memory(self):
        """The model has no tags, so their keys are deleted there. Markers come and go beside it."""
        seed = random.randrange(2**32)
        draw, model, tags_of = random.Random(seed), LocMemCache(uuid.uuid4().hex, {}), {}
        for step in range(1500):
            key, version, tag = draw.choice("abc"), draw.choice([1, 2]), draw.choice("xy")
            tags_of = {place: tags for place, tags in tags_of.items() if model.has_key(*place)}
            if draw.random() < 0.1:
                self.cluster.call("DEL", tag)
                for place in [place for place, tags in tags_of.items() if tag in tags]:
                    model.delete(*place)
            elif draw.random() < 0.1:
                self.cluster.call("SET", self.cache.make_key(key, version), MARKER, "PX", GRACE_MS)
                model.delete(key, version)
            else:
                with self.subTest(seed=seed, step=step):
                    self.compare_a_call(draw, model, tags_of, key, version)
                    continue
                return

    def compare_a_call(self, draw, model, tags_of, key, version):
        value, timeout = draw.choice([None, 0, 7, 2**53 + 1, "", "row", [1]]), draw.choice([None, 0, 300, 300])
        has_value = model.has_key(key, version)
        calls = [("get", key, "default"), ("get_many", "abc"), ("has_key", key), ("add", key, value, timeout), ("touch", key, timeout)]
        calls += [("set", key, value, timeout), ("set_many", {key: value}, timeout), ("delete", key), ("delete_many", [key])]
        calls += [("get_or_set", key, value, timeout)] * 6
        calls += [("incr", key, 2), ("decr", key)] if isinstance(model.get(key, 0, version), int) else []
        calls += [("incr_version" if version == 1 else "decr_version", key)]
        method, *args = draw.choice(calls)
        options, place = {}, (key, version)
        if method == "get_or_set":
            options["tags"] = tags_of[place] = tags_of.get(place, []) if has_value else draw.sample("xy", draw.randrange(3))
        elif method.startswith("set"):
            tags_of.pop(place, None)
        elif method.endswith("version") and has_value:
            tags_of[key, 3 - version] = tags_of.pop(place, [])
        if not has_value:
            model.delete(key, version)  # it would count an expired value as deleted
        got = outcome(self.cache, draw.choice(["", "a"]) + method, *args, version=version, **options)
        self.assertEqual(got, outcome(model, method, *args, version=version), (method, *args))

    def test_no_method_changes_a_lease_but_by_revoking_it(self):
        self.cluster.call("SET", "shop:1:key", MARKER, "PX", 2 * GRACE_MS)
        for method, *args in (("touch", None), ("touch", 1), ("incr",), ("incr_version",), ("get",), ("add", 1, 0), ("get_or_set", 1, 0)):
            outcome(self.cache, method, "key", *args)
            self.assertEqual([self.cluster.call("GET", "shop:1:key"), self.pttl() > GRACE_MS], [MARKER, True])

    def test_timeouts_hold_and_tags_outlive_their_values(self):
        self.cache.get_or_set("plain", 1, None)
        self.assertEqual(self.pttl("shop:1:plain"), -1)
        self.cache.get_or_set("key", 1, 60, tags=["tag"])
        self.assertEqual([outcome(self.cache, "aincr", "key"), 0 < self.pttl() <= 60_000], [2, True])
        for timeout, least_ms in ((10**6, 10**8), (None, 9 * YEAR_MS), (10**12, 9 * YEAR_MS)):
            self.assertTrue(self.cache.touch("key", timeout))
            self.assertTrue(self.pttl("tag") > self.pttl() > least_ms)
        self.cache.get_or_set("other", 1, None, tags=["new"])
        self.assertTrue(self.pttl("new") > self.pttl("shop:1:other") > 9 * YEAR_MS)

    def test_a_tagged_call_takes_no_value_without_its_tags(self):
        for timeout in (0, 300):
            self.cache.set("key", "untagged")
            self.assertEqual(self.cache.get_or_set("key", "tagged", timeout, tags=["tag"]), "tagged")

    def test_threads_share_connections_and_a_load_but_not_its_object(self):
        def read(_):
            together.wait()
            cache = self.caches["default"]
            return cache, cache.get_or_set("key", lambda: [cache.client.incr("loads"), cache.client.blpop("absent", 0.3)], tags=["tag"])

        together = threading.Barrier(16)
        with ThreadPoolExecutor(16) as threads:
            caches, rows = zip(*threads.map(read, range(16)))
        self.assertEqual(rows, ([1, None],) * 16)
        self.assertEqual([len(set(map(id, things))) for things in (caches, rows, [cache.client for cache in caches])], [16, 16, 1])

    def test_incr_and_add_are_atomic(self):
        for tags in ([], ["tag"]):
            self.cache.clear()
            self.cache.get_or_set("key", 0, tags=tags)
            self.cluster.call("SET", "shop:1:new", MARKER)
            with ThreadPoolExecutor(8) as threads:
                self.assertEqual(sorted(threads.map(lambda _: self.cache.incr("key"), range(80))), list(range(1, 81)))
                self.assertEqual(sum(threads.map(lambda n: self.cache.add("new", n), range(80))), 1)
        self.cache.get_or_set("text", "row", tags=["tag"])
        self.assertRaisesRegex(TypeError, "integers", self.cache.incr, "text")

    def test_plain_values_are_those_of_djangos_backend(self):
        theirs = RedisCache(f"redis://{self.node}", {"KEY_PREFIX": "shop"})
        for value in (7, None, {"a": 1}):
            theirs.set("theirs", value)
            self.cache.delete("ours")
            got = [self.cache.get_or_set("theirs", self.fail), self.cache.get_or_set("ours", value), theirs.get("ours", 0)]
            self.assertEqual(got, [value] * 3)

    def test_locations_name_several_nodes(self):
        dead = f"127.0.0.1:{free_port()}"
        urls = [f"redis://{dead}/3", f"redis://{self.node}/3"]
        in_one_url = [f"redis://{dead},{self.node}/3", f"{urls[0]}?node={self.node}"]
        for location in (urls, ",".join(urls), ";".join(urls), [urls[0], self.node], *in_one_url):
            key = uuid.uuid4().hex
            Cache(location, {}).set(key, 7)
            self.assertEqual(self.cluster.call("GET", f":1:{key}", db=3), "7")
        for location in ("", [], [urls[0], f"redis://{self.node}/4"], "redis://:secret@a:x", "unix:///socket"):
            with self.assertRaisesRegex(ImproperlyConfigured, "LOCATION") as caught:
                Cache(location, {})
            self.assertNotIn("secret", str(caught.exception))

    def test_options_reach_the_client(self):
        for pool in ("redis.BlockingConnectionPool", "quorate.ConnectionPool", redis.ConnectionPool):
            options = {"pool_class": pool, "parser_class": "redis.connection.DefaultParser", "serializer": Json}
            cache = Cache(self.node, {"OPTIONS": options | {"db": 5, "lease": 100, "deadline": 7}})
            cache.clear()
            left = cache.get_or_set("key", lambda: [self.cluster.call("PTTL", ":1:key", db=5)])
            self.assertTrue(GRACE_MS + 10_000 < left[0] <= GRACE_MS + 100_000)
            self.assertEqual(self.cluster.call("GET", ":1:key", db=5), json.dumps(left))
            self.assertIsInstance(cache.client.connection_pool, quorate.ConnectionPool)
            self.assertEqual(cache.client.connection_pool.connection_kwargs["cluster"].deadline, 7)
        self.assertRaisesRegex(ValueError, "lease", Cache, self.node, {"OPTIONS": {"lease": 0}})
        self.assertRaisesRegex(TypeError, "tags", self.cache.get_or_set, "key", 1, tags="tag")


if __name__ == "__main__":
    unittest.main()
