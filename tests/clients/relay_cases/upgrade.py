"""Taking over from release 0.3.0, whose SQL is in install-0.3.sql."""

import itertools
import pathlib
import subprocess

import psycopg

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal, in_threads, raises
from support.postgres import program
from support.wait import wait_until


def install_old(t: Fixture) -> None:
    t.sql(pathlib.Path(__file__).with_name("install-0.3.sql").read_text())
    t.sql("INSERT INTO quorate.relays VALUES (%s)", t.name)
    t.sql("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", t.name)
    store_old_position(t)


def store_old_position(t: Fixture) -> None:
    """Says that all commits so far are applied."""
    t.cache.set(t.position, t.sql("SELECT format('%s 1 %s 0 0', system_identifier, pg_current_wal_lsn()) FROM pg_control_system()"))


def wait_until_upgraded(t: Fixture) -> None:
    wait_until("the secret is gone", lambda: t.sql("SELECT to_regclass('quorate.relays') IS NULL AND NOT EXISTS (TABLE quorate.secret)"))
    t.catch_up()
    t.wait_until_outbox_is_empty()


def test_old_and_new_commits_arrive_once_and_in_order(t: Fixture) -> None:
    install_old(t)
    t.sql("CREATE ROLE old_app LOGIN; SELECT quorate.allow('old_app')")
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.cache.mset({"user:1": "cached", "user:2": "cached"})
    t.emit("RPUSH", "jobs", "applied by the old relay")
    store_old_position(t)
    t.sql("INSERT INTO users VALUES (1); SELECT quorate.emit('RPUSH', 'jobs', 'old')")
    t.sql("BEGIN; SELECT quorate.emit('RPUSH', 'jobs', 'prepared'); PREPARE TRANSACTION 'old'")
    mixed = t.connect("old_app")
    with mixed.transaction():
        mixed.execute("SELECT quorate.emit('RPUSH', 'jobs', 'old half')")
        raises(psycopg.DatabaseError, "relay install", lambda: t.sql(relays.run("sql")))
        t.run("install")
        t.sql("INSERT INTO users VALUES (2); SELECT quorate.emit('RPUSH', 'jobs', 'new')")
        mixed.execute("SELECT count(*) FROM quorate.commands")  # a new lock makes the session notice the new functions
        mixed.execute("SELECT quorate.emit('RPUSH', 'jobs', 'new half')")
    equal(t.sql("SELECT count(*) FROM quorate.commands WHERE command[3] = 'new half'"), 1)
    relay = t.relay()
    t.catch_up()
    relay.kill()
    relay.start()
    t.catch_up()
    t.wait_until_confirmed()
    t.sql("COMMIT PREPARED 'old'")
    wait_until_upgraded(t)
    equal((t.jobs(), t.cache.keys("user:*")), (["old", "new", "old half", "new half", "prepared"], []))


def test_a_second_name_gets_the_new_half_of_a_commit_whose_old_half_it_has(t: Fixture) -> None:
    first, second, mixed = t.name, f"{t.name}_second", t.connect()
    install_old(t)
    t.name, t.position = second, f"{t.position}_second"
    install_old(t)
    with mixed.transaction():
        mixed.execute("SELECT quorate.emit('RPUSH', 'jobs', 'old half')")
        t.name = first
        t.run("install")
        mixed.execute("TABLE quorate.commands")
        mixed.execute("SELECT quorate.emit('RPUSH', 'jobs', 'new half')")
    store_old_position(t)
    t.relay()
    wait_until("the first name has both halves", lambda: t.jobs() == ["old half", "new half"])
    t.name = second
    t.relay()
    wait_until_upgraded(t)
    equal(t.jobs(), ["old half", "new half", "new half"])


def test_install_ends_the_stream_of_an_old_relay_that_keeps_moving_its_position(t: Fixture) -> None:
    install_old(t)
    options = ["--option=proto_version=1", "--option=publication_names=quorate", "--file=/dev/null", "--no-loop", "--status-interval=0", "--fsync-interval=0"]
    stream = t.enter_context(subprocess.Popen([program("pg_recvlogical"), "--dbname", t.url, "--slot", t.name, "--start", *options]))
    t.callback(stream.kill)
    wait_until("the slot is in use", lambda: t.slot("active"))
    position = t.cache.get(t.position).split()

    def move() -> None:
        for time in itertools.count():
            old, position[3] = " ".join(position), str(time)
            if stream.poll() is not None or not t.cache.execute_command("SET", t.position, " ".join(position), "IFEQ", old):
                return

    in_threads([move, lambda: t.run("install")])
    wait_until("the old stream has ended", lambda: not t.slot("active"))


def test_a_relay_takes_over_without_install_and_keeps_large_commits(t: Fixture) -> None:
    install_old(t)
    t.sql("SELECT quorate.emit('RPUSH', 'jobs', repeat('x', 100)) FROM generate_series(1, 20000)")
    t.relay()
    wait_until_upgraded(t)
    equal(t.cache.llen("jobs"), 20000)


def test_a_slot_that_was_lost_with_old_commands_is_a_gap(t: Fixture) -> None:
    install_old(t)
    t.emit("RPUSH", "jobs", "lost")
    t.drop_slots()
    for command in (["install"], []):
        mentions(t.run(*command, code=1), "slot", "relay resume")
    mentions(t.run("resume"), "may be lost")
    t.relay()
    wait_until_upgraded(t)


def test_an_old_installation_is_uninstalled(t: Fixture) -> None:
    install_old(t)
    t.run("uninstall")
    equal((t.sql("SELECT to_regnamespace('quorate')"), t.slot("1"), t.cache.get(t.position)), (None, None, None))
