"""What administrators do to PostgreSQL: dumps, restores, failovers, upgrades and settings."""

import contextlib
import shutil

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal
from support.postgres import Postgres, program
from support.relays import Relay
from support.wait import wait_until


def leave_applied_and_waiting_rows(t: Fixture) -> Relay:
    """Returns a relay that is stopped. The cluster has the job `applied`, and the outbox has it too, before `waiting`."""
    t.run("install")
    t.emit("RPUSH", "jobs", "applied")
    t.sql("CREATE TABLE kept AS TABLE quorate.outbox")
    relay = t.relay()
    t.wait_until_outbox_is_empty()
    t.stop(relay)
    t.sql("INSERT INTO quorate.outbox TABLE kept; DROP TABLE kept")
    t.emit("RPUSH", "jobs", "waiting")
    return relay


def check_that_each_job_arrives_once(t: Fixture) -> None:
    t.emit("RPUSH", "jobs", "later")
    t.catch_up()
    t.wait_until_outbox_is_empty()
    equal((t.jobs(), t.dead_letters()), (["applied", "waiting", "later"], []))


def move_to_new_server(t: Fixture) -> None:
    t.postgres = t.enter_context(contextlib.closing(Postgres()))
    t.url = t.postgres.url(t.name)
    with t.postgres.connect() as admin:
        admin.execute(f"CREATE DATABASE {t.name}")
    t.db = t.connect()


def test_a_dump_moves_to_another_server(t: Fixture) -> None:
    leave_applied_and_waiting_rows(t)
    t.dump()
    dump = t.postgres.folder / "dump"
    move_to_new_server(t)
    shutil.copy(dump, t.postgres.folder)
    t.restore()
    t.relay()
    check_that_each_job_arrives_once(t)


def test_an_old_dump_is_restored_under_a_running_relay(t: Fixture) -> None:
    relay = leave_applied_and_waiting_rows(t)
    t.dump()
    relay.start()
    for _ in range(2):  # the second batch knows that the first was noted
        t.catch_up()
        t.wait_until_outbox_is_empty()
    equal(relay.metric("last_rewind_timestamp_seconds"), 0)
    t.restore("--clean", "--single-transaction")
    check_that_each_job_arrives_once(t)
    mentions(relay.said(), "earlier state", "cached keys")
    assert relay.metric("last_rewind_timestamp_seconds") > 0
    wait_until("the relay streams", lambda: t.slot("active"))
    t.wait_until_confirmed()


def test_a_relay_that_starts_before_a_restore_has_ended_doesnt_make_it_fail(t: Fixture) -> None:
    relay = leave_applied_and_waiting_rows(t)
    publication = t.sql("SELECT pubname FROM pg_publication")
    t.sql(f"DROP PUBLICATION {publication}")  # as while a restore checks foreign keys
    relay.start()
    wait_until("the relay has a publication", lambda: t.sql("SELECT count(*) FROM pg_publication"))
    t.sql(f"CREATE PUBLICATION {publication}")
    check_that_each_job_arrives_once(t)


def test_a_dump_without_schema_is_loaded_beside_a_running_relay(t: Fixture) -> None:
    t.sql("CREATE DATABASE source_" + t.name)
    source, own = t.postgres.url("source_" + t.name), t.name
    t.name += "_source"
    t.run("install", url=source)
    t.name = own
    with t.postgres.connect("source_" + t.name) as other:
        other.execute("SELECT quorate.emit('RPUSH', 'jobs', n::text) FROM generate_series(1, 300) n")
    t.start()
    for options in (["--inserts"], []):
        t.postgres.run(program("pg_dump"), "--data-only", "--file=data.sql", *options, source)
        t.postgres.run(program("psql"), "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file=data.sql", t.url)
        t.wait_until_outbox_is_empty()
        equal(t.jobs(), [str(n) for n in range(1, 301)])
    t.catch_up()
    equal(t.sql("SELECT array_agg(name) FROM quorate.progress"), [t.name])


def test_a_copy_of_a_database_gets_rid_of_the_originals_name(t: Fixture) -> None:
    t.run("install")
    t.db.close()
    with t.postgres.connect() as admin:
        admin.execute(f"CREATE DATABASE copy_{t.name} TEMPLATE {t.name}")
    copy, original = t.postgres.url(f"copy_{t.name}"), t.name
    mentions(t.run(url=copy, code=1), "another database", "uninstall")
    t.name += "_copy"
    t.run("install", url=copy)
    mentions(t.run("status", url=copy), f"other names: {original}")
    t.name = original
    t.run("uninstall", url=copy)
    t.db = t.connect()
    t.relay()
    t.catch_up()


def test_a_subscribers_relay_leaves_the_publishers_commands_alone(t: Fixture) -> None:
    publisher = t.enter_context(contextlib.closing(Postgres()))
    with publisher.connect() as source:
        source.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        mentions(relays.run("install", publisher.url(), "--name", f"{t.name}_source", *t.cluster_flags), "everything", "subscriber")
    relay = t.start()
    t.sql(f"CREATE SUBSCRIPTION everything CONNECTION '{publisher.url()}' PUBLICATION everything WITH (copy_data = false)")
    wait_until("the relay refuses", lambda: "subscription everything" in relay.said() and not relay.is_active())
    t.sql("DROP SUBSCRIPTION everything")
    t.catch_up()


def test_the_owner_and_allowed_roles_can_dump(t: Fixture) -> None:
    t.sql(f"CREATE ROLE keeper LOGIN; CREATE ROLE web LOGIN; ALTER DATABASE {t.name} OWNER TO keeper")
    t.run("install", "--allow", "web")
    for role in ("keeper", "web"):
        t.postgres.run(program("pg_dump"), "--file=dump", t.postgres.url(t.name, role))
        mentions((t.postgres.folder / "dump").read_text(), "COPY quorate.outbox")


def test_pg_upgrade_loses_nothing(t: Fixture) -> None:
    move_to_new_server(t)
    relay = leave_applied_and_waiting_rows(t)
    t.drop_slots()  # from version 17 on, pg_upgrade refuses a slot that is behind
    t.postgres.stop()
    t.postgres.run("mv", "data", "old")
    t.postgres.initialize(t.postgres.data)
    folders = ["--old-bindir", program("postgres").parent, "--old-datadir=old", "--new-datadir=data"]
    t.postgres.run(program("pg_upgrade"), "--username=postgres", "--no-sync", "--link", *folders)
    t.restart_postgres()
    relay.start()
    check_that_each_job_arrives_once(t)


def test_the_relay_follows_a_failover_to_a_standby_that_is_behind(t: Fixture) -> None:
    move_to_new_server(t)
    leave_applied_and_waiting_rows(t)
    standby = t.enter_context(contextlib.closing(Postgres(t.postgres)))
    standby.stop()
    relay = t.relay(f"postgres://postgres@127.0.0.1:{t.postgres.port},127.0.0.1:{standby.port}/{t.name}")
    # The standby will use these transactions' ids again.
    t.sql("DO $$ BEGIN FOR n IN 1..100 LOOP PERFORM quorate.emit('DEL', 'unreplicated'); COMMIT; END LOOP; END $$")
    t.catch_up()
    t.postgres.crash()
    standby.start()
    standby.promote()
    t.postgres = standby
    t.db = t.connect()
    check_that_each_job_arrives_once(t)
    relay.check_alive()


def test_no_setting_of_the_database_stops_the_relay(t: Fixture) -> None:
    timeouts = t.sql("SELECT array_agg(name) FROM pg_settings WHERE name ~ '^(lock|statement|idle_.*session)_timeout'")
    settings = dict.fromkeys(timeouts, "1ms") | {"default_transaction_read_only": "on", "default_transaction_isolation": "serializable"}
    settings |= {"bytea_output": "escape", "DateStyle": "German", "standard_conforming_strings": "off", "client_encoding": "LATIN1"}
    settings |= {"search_path": "nowhere", "row_security": "off", "quote_all_identifiers": "on", "array_nulls": "off", "temp_file_limit": "0"}
    settings |= {"session_replication_role": "replica", "exit_on_error": "on", "backslash_quote": "off", "check_function_bodies": "off"}
    for name, value in settings.items():
        t.sql(f"ALTER DATABASE {t.name} SET {name} = '{value}'")
    t.run("install")
    t.drop_slots()
    relay = t.relay()
    t.sql("SELECT quorate.emit('RPUSH', 'jobs', 'é\\' || n) FROM generate_series(1, 3000) n")
    t.catch_up()
    wait_until("the relay streams", lambda: t.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"))
    t.catch_up()
    t.wait_until_outbox_is_empty()
    equal((t.jobs() == [f"é\\{n}" for n in range(1, 3001)], relay.metric("retries_total")), (True, 0))
    mentions(t.run("status"), "waiting commits: 0")


def test_a_locked_outbox_leaves_no_sessions_behind(t: Fixture) -> None:
    relay = t.start()
    with t.db.transaction():
        t.sql("LOCK TABLE quorate.outbox")
        wait_until("the relay has given up twice", lambda: relay.metric("retries_total") >= 2)
        assert t.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") <= 1
    t.catch_up()
