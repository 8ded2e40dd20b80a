"""Relays, nodes and PostgreSQL that stop, hang or wait."""

import contextlib
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from relay_cases.fixture import Fixture
from support.expect import equal
from support.wait import wait_until


@contextlib.contextmanager
def frozen(*pids: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield


def test_a_relay_without_a_cluster_reports_lag_and_gives_up_the_slot(t: Fixture) -> None:
    relay = t.start()
    t.catch_up()
    sender = t.slot("active_pid")
    with frozen(*(process.pid for process in t.nodes.processes.values())):
        t.emit("RPUSH", "jobs", "waiting")
        wait_until("the lag shows", lambda: relay.metric("lag_seconds") > 2 and relay.metric("lag_bytes") > 0)
        wait_until("the slot is given up", lambda: t.slot("active_pid") != sender and not relay.is_active())
        lag, retained = relay.metric("lag_seconds"), relay.metric("retained_wal_bytes")
        wait_until("the lag still grows", lambda: relay.metric("lag_seconds") > lag)
        assert retained > 0
    t.nodes.wait_ready()
    t.catch_up()
    equal((t.jobs(), t.dead_letters()), (["waiting"], []))
    wait_until("the lag is gone", lambda: relay.metric("lag_seconds") < 1)


def test_a_hanging_postgres_is_noticed(t: Fixture) -> None:
    relay = t.start()
    with frozen(*t.sql("SELECT array_agg(pid) FROM pg_stat_replication")):
        wait_until("the relay gives up its connections", lambda: not relay.is_active())
    t.emit("RPUSH", "jobs", "later")
    t.catch_up()
    equal(t.jobs(), ["later"])


def test_a_standby_replaces_a_frozen_or_dead_relay(t: Fixture) -> None:
    t.restart_postgres(wal_sender_timeout="0")  # so that only the relay's own setting can free the slot
    first, second = t.start(), t.relay()
    wait_until("the second relay stands by", lambda: second.metric("active") == 0)
    with frozen(first.process.pid):
        t.emit("RPUSH", "jobs", "sent to both")
        t.catch_up()
        assert second.is_active()
    wait_until("the first relay stands by", lambda: not first.is_active())
    second.kill()
    t.emit("RPUSH", "jobs", "later")
    t.catch_up()
    equal(t.jobs(), ["sent to both", "later"])
    first.stop(signal.SIGINT)
    t.restart_postgres()


def test_postgres_shuts_down_and_relays_wait_for_it(t: Fixture) -> None:
    old = t.start()
    t.emit("RPUSH", "jobs", "before")
    t.sql("CREATE TABLE unrelated ()")
    t.postgres.stop()
    wait_until("the relay is inactive", lambda: old.metric("active") == 0)
    new = t.relay()
    wait_until("a new relay keeps trying", lambda: new.metric("retries_total") >= 4)
    equal(new.said().count("refused"), 1)
    old.stop()
    t.restart_postgres()
    t.catch_up()
    equal(t.jobs(), ["before"])


def test_full_memory_delays_commits_but_not_a_shutdown_of_postgres(t: Fixture) -> None:
    relay = t.start()
    t.cache.set("ballast", "x" * 2**21)
    t.limit_memory(2**20)
    t.emit("SET", "large", "x" * 2**21)
    t.emit("RPUSH", "jobs", "waiting")
    wait_until("the relay retries", lambda: relay.metric("retries_total") >= 2)
    t.restart_postgres()
    equal(t.jobs(), [])
    t.limit_memory(0)
    t.catch_up()
    equal((t.cache.strlen("large"), t.jobs(), t.dead_letters()), (2**21, ["waiting"], []))


def test_deletions_are_applied_in_a_full_memory(t: Fixture) -> None:
    t.start()
    t.cache.mset({"ballast": "x" * 2**21, "page": "old"})
    t.limit_memory(2**20)
    t.emit("DEL", "page")
    wait_until("the page is deleted", lambda: not t.cache.exists("page"))
    t.limit_memory(0)


def test_a_backlog_stays_in_postgres(t: Fixture) -> None:
    relay = t.start()
    t.limit_memory(2**20)
    t.emit("SET", "ballast", "x" * 2**21)
    t.sql("DO $$ BEGIN FOR n IN 1..120 LOOP PERFORM quorate.emit('SET', n::text, repeat('x', 1 << 20)); COMMIT; END LOOP; END $$")
    retries = relay.metric("retries_total")
    wait_until("the relay is stuck", lambda: relay.metric("retries_total") >= retries + 3 and relay.metric("lag_bytes") > 100e3)
    assert relay.peak_bytes() < 100e6, relay.peak_bytes()
    relay.stop()
    t.limit_memory(0)


def test_a_commit_that_waits_for_a_synchronous_standby_is_not_applied(t: Fixture) -> None:
    t.run("install")
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.cache.set("user:1", "cached")
    t.restart_postgres(synchronous_standby_names="absent", synchronous_commit="local")
    relay, writer = t.relay(), t.connect()
    t.catch_up()
    writer.execute("SET synchronous_commit = on")
    with ThreadPoolExecutor() as thread:
        commit = thread.submit(writer.execute, "INSERT INTO users VALUES (1); SELECT quorate.emit('RPUSH', 'jobs', 'welcome')")
        try:
            wait_until("the commit waits", lambda: t.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
            t.emit("RPUSH", "jobs", "later")
            wait_until("the relay has had the commit for a while", lambda: relay.metric("lag_seconds") > 2 or t.jobs())
            equal((t.sql("SELECT count(*) FROM users"), t.jobs(), t.cache.get("user:1")), (0, [], "cached"))
        finally:
            writer.cancel()  # ends only the wait, and makes the commit visible
        commit.result()
    t.catch_up()
    equal((t.jobs(), t.cache.get("user:1")), (["welcome", "later"], None))
    relay.stop()
    t.restart_postgres()


def test_the_relay_never_is_a_synchronous_standby(t: Fixture) -> None:
    t.run("install")
    t.restart_postgres(synchronous_standby_names="*", synchronous_commit="local")
    relay = t.relay()
    t.catch_up()
    t.wait_until_confirmed()
    t.catch_up()
    equal(t.sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'"), 0)
    t.restart_postgres()
    relay.check_alive()
