"""Emitted commands, receipts, dead letters, metrics, and the example."""

import json
import re
import subprocess
import sys
from functools import partial

import psycopg

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal, in_threads, raises
from support.nodes import ROOT
from support.wait import TIMEOUT_SECONDS, wait_until


def test_only_commits_take_effect_and_in_their_order(t: Fixture) -> None:
    t.start()
    t.sql("BEGIN; SELECT quorate.emit('RPUSH', 'jobs', 'prepared'); PREPARE TRANSACTION 'kept'")
    t.sql("BEGIN; SELECT quorate.emit('RPUSH', 'jobs', 'abandoned'); PREPARE TRANSACTION 'abandoned'")
    early = t.connect()
    with early.transaction():
        early.execute("SELECT quorate.emit('RPUSH', 'jobs', 'began early')")
        with t.db.transaction(force_rollback=True):
            t.emit("RPUSH", "jobs", "rolled back")
        with t.db.transaction():
            t.emit("RPUSH", "jobs", "first")
            with t.db.transaction(force_rollback=True):
                t.emit("RPUSH", "jobs", "rolled back to a savepoint")
            with t.db.transaction():
                t.emit("RPUSH", "jobs", "released")
        t.catch_up()
        equal(t.jobs(), ["first", "released"])
    t.sql("ROLLBACK PREPARED 'abandoned'")
    t.sql("COMMIT PREPARED 'kept'")
    t.catch_up()
    equal(t.jobs(), ["first", "released", "began early", "prepared"])


def test_a_commit_is_atomic_across_shards(t: Fixture) -> None:
    t.start()
    keys, commits = [f"count:{n}" for n in range(32)], 15

    def write() -> None:
        for _ in range(commits):
            t.sql("SELECT quorate.emit('INCR', key) FROM unnest(%s::text[]) key", keys)
            t.catch_up()

    def read() -> None:
        while (counts := set(t.cache.mget(keys))) != {str(commits)}:
            assert len(counts) == 1, counts

    in_threads([write, read])


def test_values_and_databases_arrive_unchanged(t: Fixture) -> None:
    t.start()
    texts = ["", " ", "NULL", "'); DROP SCHEMA quorate; --", '"{a,b}\\', "\\x00", "\r\n*1\r\n$4\r\nPING\r\n", "%s $1", "größe 🛒", "x" * 2**21]
    binary = bytes(range(256))
    with t.db.transaction():
        t.sql("SELECT quorate.emit_to(3, 'SET', 'where', 'three')")
        t.sql("SELECT quorate.emit_bytes(2, 'SET', %s, %s)", binary, binary)
        t.emit("RPUSH", "jobs", *texts)
        t.emit("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "where", "zero")
        receipt = t.sql("SELECT quorate.receipt(3)")
    t.catch_up()
    three = t.client(db=3)
    assert t.jobs() == texts, [job[:40] for job in t.jobs()]
    equal((t.cache.get("where"), three.get("where")), ("zero", "three"))
    equal(t.client(db=2, decode_responses=False).get(binary), binary)
    equal(three.lrange(receipt, 0, -1), ["applied"])
    assert 0 < three.ttl(receipt) <= 60


def test_bad_arguments_raise_in_sql(t: Fixture) -> None:
    t.run("install")
    calls = ["emit('SET', 'k', NULL)", "emit(VARIADIC '{}'::text[])", "emit(VARIADIC NULL::text[])", "emit_bytes(0, 'DEL', NULL)"]
    for call in [*calls, "emit_to(NULL, 'DEL', 'k')", "emit_to(-1, 'DEL', 'k')", "receipt(NULL)"]:
        raises(psycopg.DatabaseError, "quorate", partial(t.sql, f"SELECT quorate.{call}"))


def test_a_failed_commit_becomes_one_dead_letter_and_still_invalidates(t: Fixture) -> None:
    relay = t.start()
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.cache.mset({"text": "no list", "user:1": "old"})
    commands = [["SET", f"part:{n}", 'é "quoted"'] for n in range(16)] + [["RPUSH", "text", "1"]]
    with t.db.transaction():
        t.sql("INSERT INTO users VALUES (1)")
        for command in commands:
            t.emit(*command)
        t.sql("SELECT quorate.emit_bytes(0, 'DEL', %s)", b"\xff")
        xid, receipt = t.sql("SELECT pg_current_xact_id()::text"), t.receipt()
    assert re.match("failed: .*WRONGTYPE", outcome := t.outcome(receipt)), outcome
    equal((t.cache.keys("part:*"), t.cache.get("user:1")), ([], None))
    relay.kill()
    relay.start()
    t.catch_up()
    [letter] = t.dead_letters()
    equal(letter["xid"], xid)
    mentions(letter["reason"], "WRONGTYPE")
    assert t.sql("SELECT %s::pg_lsn < pg_current_wal_lsn()", letter["lsn"])
    equal(json.loads(letter["commands"]), [{"database": 0, "command": command} for command in [*commands, ["DEL", {"base64": "/w=="}]]])
    wait_until("the metric counts the letter", lambda: relay.metric("dead_letters") == 1)
    t.cache.xtrim(f"{t.position}:dead", 0, approximate=False)
    wait_until("the metric follows the stream", lambda: relay.metric("dead_letters") == 0)


def test_bad_commits_in_a_backlog_spare_their_neighbours(t: Fixture) -> None:
    t.run("install")
    bad = ["NOSUCH x", "SET lonely", "INCR jobs", "EVAL error('no') 0", "SELECT 1", "multi", "EXEC", "DISCARD", "WATCH k", "SUBSCRIBE c"]
    bad += ["AUTH x", "QUIT", "RESET", "HELLO 2", "MONITOR", "CLIENT REPLY OFF", "CONFIG SET maxmemory 1", f"DEL {t.position}"]
    bad += ["EVAL return{err='TRYAGAIN'} 0"]  # only looks like an outage
    for command in bad:
        with t.db.transaction():
            t.emit("RPUSH", "jobs", f"with {command}")
            t.emit(*command.split())
        t.emit("RPUSH", "jobs", command)
    t.sql("SELECT quorate.emit_to(99, 'RPUSH', 'jobs', 'no such database'), quorate.receipt(99)")
    t.relay()
    t.catch_up()
    equal(t.jobs(), bad)
    equal(len(t.dead_letters()), len(bad) + 1)


def test_an_oversized_commit_fails_in_postgres(t: Fixture) -> None:
    t.run("install")
    calls = ["emit('RPUSH', 'jobs', repeat('x', 1 << 20)) FROM generate_series(1, 73)", "emit('SET', 'k', repeat('x', (64 << 20) + 1))"]
    for call in [*calls, "emit('INCR', 'n') FROM generate_series(1, 150000)"]:
        raises(psycopg.errors.ProgramLimitExceeded, "quorate", partial(t.sql, f"SELECT quorate.{call}"))
    equal(t.outbox(), 0)


def test_the_largest_commits_arrive(t: Fixture) -> None:
    t.start()
    for call in ("emit('SET', 'large', repeat('x', 1 << 20))", "emit('INCR', 'count')"):
        fill = f"LOOP BEGIN PERFORM quorate.{call}; EXCEPTION WHEN program_limit_exceeded THEN EXIT; END; END LOOP"
        with t.db.transaction():
            t.sql("SELECT quorate.emit('INCR', 'count') FROM generate_series(1, %s::int)", 140_000 * ("INCR" in call))
            t.sql(f"DO $$ BEGIN {fill}; END $$")
            count, receipt = t.outbox(), t.receipt()
        equal(t.outcome(receipt), "applied")
        t.wait_until_outbox_is_empty()
    equal((t.cache.strlen("large"), t.cache.get("count")), (1 << 20, str(count)))


def test_a_script_on_all_keys_gets_through_while_others_write(t: Fixture) -> None:
    t.start()
    t.cache.mset({f"views:{n}": "cached" for n in range(1000)})
    t.emit("EVAL", "for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end", 0, "views:*")
    receipt = t.receipt()

    def write() -> None:
        while not t.cache.pipeline(transaction=False).incr("visits").exists(receipt).execute()[1]:
            pass

    in_threads([write] * 3)
    equal((t.cache.keys("views:*"), t.dead_letters()), ([], []))


def test_a_backlog_shares_transactions(t: Fixture) -> None:
    t.run("install")
    t.sql("DO $$ BEGIN FOR n IN 1..1000 LOOP PERFORM quorate.emit('RPUSH', 'jobs', n::text); COMMIT; END LOOP; END $$")
    before = t.cluster_transactions()
    t.relay()
    t.catch_up()
    equal(t.jobs(), [str(n) for n in range(1, 1001)])
    assert 0 < t.cluster_transactions() - before < 500


def test_metrics_suit_prometheus_the_alerts_and_the_guide(t: Fixture) -> None:
    relay = t.start()
    for n in range(5):
        t.emit("SET", "k", n)
    wait_until("the commits are counted", lambda: relay.metric("transactions_total") == 5)
    wait_until("the slot is measured", lambda: relay.metric("retained_wal_bytes") > 0)
    page = relay.metrics()
    checked = subprocess.run(["promtool", "check", "metrics"], input=page, capture_output=True, text=True, check=False)
    equal((checked.returncode, checked.stdout + checked.stderr), (0, ""))
    served = set(re.findall(rf'(?m)^(\w+){{name="{t.name}"}} ', page))
    guide, alerts = (set(re.findall(r"quorate_relay_\w+", (ROOT / path).read_text())) for path in ("docs/postgres.md", "deploy/prometheus/alerts.yml"))
    equal(guide, served)
    assert alerts and alerts <= served, alerts


def test_the_example_runs_twice_with_the_default_name(t: Fixture) -> None:
    relays.run("install", *t.cluster_flags, env={"QUORATE_POSTGRES_URL": t.url})
    t.launch(QUORATE_POSTGRES_URL=t.url)
    command = [sys.executable, ROOT / "examples/postgres_orders.py", t.url, *t.cluster_flags]
    first, second = (subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS) for _ in range(2))
    assert f"\n{first}```" in (ROOT / "docs/postgres.md").read_text(), f"the guide shows another output than:\n{first}"
    mentions(second, "teapot, teapot")
    equal(t.cache.hgetall("example:sold"), {"teapot": "2"})
    equal(t.sql("SELECT slot_name FROM pg_replication_slots"), "quorate")
