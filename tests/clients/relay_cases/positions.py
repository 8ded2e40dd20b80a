"""The ledger in the cluster: redelivery, gaps, lost slots, and other databases."""

import contextlib

from relay_cases.fixture import Fixture, mentions
from support.expect import equal
from support.postgres import Postgres
from support.wait import wait_until


def check_that_only_resume_helps(t: Fixture, *words: str) -> None:
    wait_until("the slot is free", lambda: not t.slot("active"))
    mentions(t.run("install", code=1), "relay resume", *words)
    mentions(t.run(code=1), "relay resume", *words)
    wait_until("the slot is free", lambda: not t.slot("active"))
    mentions(t.run("resume"), "cache")
    t.emit("RPUSH", "jobs", "resumed")
    t.relay()
    t.catch_up()


def test_redelivered_commits_are_skipped(t: Fixture) -> None:
    t.run("install")
    t.sql("SELECT pg_copy_logical_replication_slot(%s, 'earlier')", t.name)
    t.emit("RPUSH", "jobs", "once")
    t.emit("NOSUCH")
    relay = t.relay()
    t.catch_up()
    relay.stop()
    wait_until("the slot is free", lambda: not t.slot("active"))
    t.sql("SELECT pg_drop_replication_slot(%s)", t.name)
    t.sql("SELECT pg_copy_logical_replication_slot('earlier', %s)", t.name)
    relay.start()
    t.catch_up()
    equal((t.jobs(), len(t.dead_letters())), (["once"], 1))


def test_unrelated_wal_is_released_without_a_gap(t: Fixture) -> None:
    relay = t.start()
    with t.postgres.connect() as other:
        other.execute("CREATE TABLE unrelated AS SELECT generate_series(1, 1000)")
    t.wait_until_confirmed()
    relay.kill()
    relay.start()
    t.catch_up()


def test_resume_changes_nothing_if_all_is_well(t: Fixture) -> None:
    t.run("install")
    t.emit("RPUSH", "jobs", "waiting")
    before = t.cache.get(t.position), t.slot("confirmed_flush_lsn")
    t.run("resume")
    equal((t.cache.get(t.position), t.slot("confirmed_flush_lsn")), before)
    t.relay()
    t.catch_up()
    equal(t.jobs(), ["waiting"])


def test_a_restored_cluster_is_a_gap(t: Fixture) -> None:
    relay = t.start()
    earlier = t.cache.get(t.position)
    t.emit("RPUSH", "jobs", "lost")
    t.wait_until_confirmed()
    t.cache.pipeline().set(t.position, earlier).delete("jobs").execute()
    t.emit("RPUSH", "jobs", "waiting")
    mentions(relay.exits(1), "relay resume")
    equal(t.jobs(), [])
    check_that_only_resume_helps(t, "restored")
    equal(t.jobs(), ["waiting", "resumed"])


def test_a_missing_position_is_a_gap(t: Fixture) -> None:
    relay = t.start()
    t.cache.delete(t.position)
    t.emit("RPUSH", "jobs", "waiting")
    mentions(relay.exits(1), "relay resume")
    check_that_only_resume_helps(t)
    equal(t.jobs(), ["waiting", "resumed"])


def test_a_dropped_slot_loses_nothing(t: Fixture) -> None:
    relay = t.start()
    t.emit("RPUSH", "jobs", "applied")
    t.catch_up()
    relay.kill()
    early = t.connect()
    with early.transaction():
        early.execute("SELECT quorate.emit('RPUSH', 'jobs', 'began early')")
        t.emit("RPUSH", "jobs", "between")
        early.execute("SELECT quorate.emit('RPUSH', 'jobs', 'ended late')")
    t.drop_slots()
    t.run("install")
    t.emit("RPUSH", "jobs", "in the new slot")
    relay.start()
    t.catch_up()
    equal(t.jobs(), ["applied", "between", "began early", "ended late", "in the new slot"])
    t.wait_until_outbox_is_empty()


def test_commits_arrive_while_a_new_slot_waits_for_a_transaction(t: Fixture) -> None:
    t.run("install")
    t.drop_slots()
    long = t.connect()
    with long.transaction():
        long.execute("SELECT quorate.emit('RPUSH', 'jobs', 'long')")
        relay = t.relay()
        wait_until("the slot is being created", lambda: t.slot("confirmed_flush_lsn IS NULL"))
        t.emit("RPUSH", "jobs", "meanwhile")
        t.catch_up()
    wait_until("the relay streams", lambda: t.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"))
    t.catch_up()
    equal((t.jobs(), relay.is_active()), (["meanwhile", "long"], True))


def test_an_invalidated_slot_loses_nothing(t: Fixture) -> None:
    t.restart_postgres(max_slot_wal_keep_size="1MB")
    assert "max_slot_wal_keep_size" not in t.run("install")
    for n in range(2):
        t.emit("RPUSH", "jobs", n)
        t.sql("SELECT pg_switch_wal(); CHECKPOINT")
    equal(t.slot("wal_status"), "lost")
    t.restart_postgres()
    t.relay()
    t.catch_up()
    equal(t.jobs(), ["0", "1"])
    wait_until("the slot is replaced", lambda: t.slot("wal_status") == "reserved")


def test_commits_that_something_else_took_from_the_slot_arrive(t: Fixture) -> None:
    t.run("install")
    t.emit("RPUSH", "jobs", "passed")
    t.sql("SELECT pg_replication_slot_advance(%s, pg_current_wal_lsn())", t.name)
    t.relay()
    wait_until("the job arrives", lambda: t.jobs() == ["passed"])


def test_another_database_gets_the_position_only_by_resume(t: Fixture) -> None:
    t.run("install")
    t.postgres = t.enter_context(contextlib.closing(Postgres()))
    t.url = t.postgres.url(t.name)
    with t.postgres.connect() as admin:
        admin.execute(f"CREATE DATABASE {t.name}")
    t.db = t.connect()
    mentions(t.run("install", code=1), "system", "--name", "relay resume")
    equal(t.sql("SELECT to_regnamespace('quorate')"), None)
    foreign = t.cache.getdel(t.position)
    t.run("install")
    t.cache.set(t.position, foreign)
    check_that_only_resume_helps(t, "system")
    equal(t.jobs(), ["resumed"])


def test_flushing_spares_position_and_dead_letters(t: Fixture) -> None:
    t.start()
    t.emit("NOSUCH")
    t.catch_up()
    for flush in (t.cache.flushdb, t.cache.flushall):
        flush()
        equal(t.cache.exists(t.position, f"{t.position}:dead"), 2)
        t.catch_up()


def test_eviction_spares_position_and_dead_letters(t: Fixture) -> None:
    relay = t.start()
    t.emit("NOSUCH")
    t.catch_up()
    relay.stop()
    t.limit_memory(2**20, "allkeys-random")
    for n in range(500):
        t.cache.set(f"page:{n}", "x" * 20_000)
    assert t.cache.dbsize() < 250
    equal(t.cache.exists(t.position, f"{t.position}:dead"), 2)
    t.limit_memory(0)
    relay.start()
    t.catch_up()
