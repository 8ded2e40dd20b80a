"""Databases that releases 0.3.0 and 0.4.0 have left behind."""

import psycopg

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal, raises
from support.postgres import program

SECRET = "CREATE TABLE quorate.secret (prefix text);"
TABLES_OF_0_3 = f"{SECRET} INSERT INTO quorate.secret VALUES ('quorate:1'); CREATE TABLE quorate.relays (name text PRIMARY KEY);"


def state(t: Fixture) -> object:
    t.postgres.run(program("pg_dump"), "--file=state.sql", t.url)
    # Lines with a backslash have a random key.
    dump = [line for line in (t.postgres.folder / "state.sql").read_text().splitlines() if not line.startswith("\\")]
    return dump, t.slot("confirmed_flush_lsn"), t.cache.get(t.position)


def is_refused_and_unchanged(t: Fixture) -> None:
    before = state(t)
    for command in ([], ["install"], ["resume"], ["uninstall"], ["status"], ["skip", "--xid", "1"], ["retry", "--all"]):
        mentions(t.run(*command, code=1), "version 0.3", "`quorate relay` of version 0.4.0")
    raises(psycopg.DatabaseError, "version 0.4.0", lambda: t.sql(relays.run("sql")))
    equal(state(t), before)


def test_a_database_of_0_3_is_refused(t: Fixture) -> None:
    t.sql(f"CREATE SCHEMA quorate; {TABLES_OF_0_3} INSERT INTO quorate.relays VALUES ('{t.name}'); CREATE PUBLICATION quorate")
    t.sql("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", t.name)
    t.cache.set(t.position, t.sql("SELECT format('%s 1 %s 0 0', system_identifier, pg_current_wal_lsn()) FROM pg_control_system()"))
    is_refused_and_unchanged(t)


def test_an_upgrade_that_0_4_has_not_finished_is_refused(t: Fixture) -> None:
    t.run("install")
    t.sql(TABLES_OF_0_3)
    is_refused_and_unchanged(t)


def test_tables_of_0_3_that_never_had_a_relay_are_dropped(t: Fixture) -> None:
    t.sql(f"CREATE SCHEMA quorate; {TABLES_OF_0_3}")
    t.start()
    t.catch_up()
    equal(t.sql("SELECT coalesce(to_regclass('quorate.relays'), to_regclass('quorate.secret'))"), None)


def test_a_commit_that_0_4_has_copied_from_the_wal_is_applied(t: Fixture) -> None:
    t.run("install")
    t.sql(f"{SECRET} INSERT INTO quorate.outbox VALUES (0, 12345678, '0/1', now(), 0, 600, 'c', '{{RPUSH,jobs,copied}}')")
    t.drop_slots()
    t.start()
    t.catch_up()
    equal((t.jobs(), t.sql("SELECT to_regclass('quorate.secret')")), (["copied"], None))


def test_uninstall_drops_the_secret_of_0_4_but_no_table_of_the_user(t: Fixture) -> None:
    t.run("install")
    t.sql(SECRET)
    t.run("uninstall")
    equal(t.sql("SELECT to_regnamespace('quorate')"), None)
    t.sql("CREATE SCHEMA quorate; CREATE TABLE quorate.secret AS SELECT 'mine' AS word")
    t.run("install")
    t.run("uninstall")
    equal(t.sql("TABLE quorate.secret"), "mine")
