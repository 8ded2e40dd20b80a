"""`get_or_set` of `quorate.django.Cache` inside SQL transactions."""

import contextlib
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event
from typing import Any

import django.db
import django.test
from django.db import transaction
from quorate.django import Cache

from framework_cases.common import django_connection
from relay_cases.fixture import Fixture
from support.expect import equal
from support.wait import TIMEOUT_SECONDS, wait_until


def sql(alias: str, query: str) -> Any:
    with django.db.connections[alias].cursor() as cursor:
        cursor.execute(query)
        return cursor.fetchone()[0] if cursor.description else None


def prepare(f: Fixture) -> tuple[Cache, dict[str, Callable[[], int]]]:
    """A cache whose leases outlast the case, and a loader for PostgreSQL and for SQLite."""
    django_connection(f)
    for alias in ("default", "lite"):
        sql(alias, "CREATE TABLE stock AS SELECT 1 AS count")
    f.callback(sql, "lite", "DROP TABLE stock")
    cache = Cache(f"redis://127.0.0.1:{f.nodes.ports[0]}", {"OPTIONS": {"lease": 3600}})
    return cache, {alias: partial(sql, alias, "SELECT count FROM stock") for alias in ("default", "lite")}


@contextlib.contextmanager
def restocking(alias: str, commits: bool) -> Iterator[None]:
    with transaction.atomic(alias):
        sql(alias, "UPDATE stock SET count = count + 1")
        yield
        transaction.set_rollback(not commits, alias)


def test_uncommitted_rows_are_cached_only_by_their_commit(f: Fixture) -> None:
    cache, loaders = prepare(f)
    for key, load in loaders.items():
        with restocking(key, commits=False):
            equal([cache.get_or_set(key, load), cache.get_or_set(key, load), cache.get(key)], [2, 2, None])
        with transaction.atomic(key), restocking(key, commits=False):  # a savepoint
            equal(cache.get_or_set(key, load), 2)
        equal([cache.get(key), cache.get_or_set(key, load), cache.get(key)], [None, 1, 1])
        with restocking(key, commits=True):
            equal(cache.get_or_set(key, load, tags=["tag"]), 2)
        equal(cache.get(key), 2)
        for invalidated in (cache.make_key(key), "tag"):
            cache.delete(key)
            with restocking(key, commits=True):
                cache.get_or_set(key, load, tags=["tag"])
                f.cache.delete(invalidated)
            equal(cache.get(key), None)


def test_all_transactions_that_a_loader_has_used_must_commit(f: Fixture) -> None:
    cache, loaders = prepare(f)
    for outer, inner, cached in ((False, True, None), (True, False, None), (True, True, [3, 3])):
        with restocking("default", outer), restocking("lite", inner):
            cache.get_or_set("both", lambda: [load() for load in loaders.values()])
        equal(cache.get("both"), cached)
    with transaction.atomic():
        cache.get_or_set("own-write", partial(sql, "default", "UPDATE stock SET count = 7 RETURNING count"))
        transaction.set_rollback(True)
    transaction.set_autocommit(False)
    sql("default", "UPDATE stock SET count = 8")
    equal(cache.get_or_set("by-hand", loaders["default"]), 8)
    transaction.rollback()
    transaction.set_autocommit(True)
    equal(cache.get_many(["own-write", "by-hand"]), {})


def test_other_threads_neither_get_nor_wait_for_uncommitted_rows(f: Fixture) -> None:
    cache, loaders = prepare(f)
    asks = Event()

    def reads() -> int:
        return f.infos("commandstats")[0].get("cmdstat_get", {}).get("calls", 0)

    def follow() -> str:
        assert asks.wait(TIMEOUT_SECONDS)
        return cache.get_or_set("key", "committed")

    def load() -> int:
        before = reads()
        asks.set()
        wait_until("the other thread waits for this load", lambda: reads() >= before + 2)
        return loaders["default"]()

    with ThreadPoolExecutor() as threads, restocking("default", commits=False):
        other = threads.submit(follow)
        equal([cache.get_or_set("key", load), other.result(TIMEOUT_SECONDS)], [2, "committed"])


def test_what_no_rollback_could_undo_is_cached_at_once(f: Fixture) -> None:
    cache, loaders = prepare(f)
    with transaction.atomic():
        equal([cache.get_or_set("read-only", loaders["default"]), cache.get("read-only")], [1, 1])
    with restocking("default", commits=False):
        equal([cache.get_or_set("visits", 0), cache.incr("visits")], [0, 1])
        equal([cache.get_or_set("elsewhere", loaders["lite"]), cache.get("elsewhere")], [1, 1])

    class Application(django.test.TestCase):
        def runTest(self) -> None:
            sql("default", "UPDATE stock SET count = 5")
            with self.assertNumQueries(1):
                self.assertEqual([cache.get_or_set("fixture", loaders["default"]) for _ in range(2)], [5, 5])

    unittest.TestSuite([Application()]).run(result := unittest.TestResult())
    equal((result.testsRun, result.errors, result.failures), (1, [], []))
