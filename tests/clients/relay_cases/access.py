"""The password and TLS of the cluster, and who may emit."""

import os
import subprocess
from functools import partial

import psycopg
import redis

from relay_cases.fixture import Fixture, mentions
from support.expect import equal, raises
from support.ports import free_base_port
from support.wait import wait_until


def test_the_cluster_may_need_tls_and_a_password(t: Fixture) -> None:
    folder, port, binary = t.folder / t.name, free_base_port(), os.environ["QUORATE_BIN"]
    subprocess.run([binary, "init", "--tls", "--base-port", str(port), f"{folder}/"], check=True, stdout=subprocess.DEVNULL)
    log = t.enter_context((folder / "log").open("wb"))
    for node in "123":
        command = [binary, "server", "--config", folder / "quorate.toml", "--node", node, "--data-dir", folder / node]
        t.callback(t.enter_context(subprocess.Popen(command, stdout=log, stderr=log)).kill)
    authority, password = str(folder / "tls/authority.pem"), folder / "password"
    t.cache = t.client([port], ssl=True, ssl_ca_certs=authority)

    def adds_the_user() -> bool:
        try:
            return t.cache.dbsize() == 0 and t.cache.execute_command("ACL SETUSER relay on >sesame ~{quorate}:* ~jobs +@all -@dangerous")
        except redis.RedisError:
            return False

    wait_until("the cluster has the user", adds_the_user)
    t.cluster_flags = ["--addr", f"127.0.0.1:{port}", "--tls", "--cacert", authority, "--user", "relay", "--password-file", str(password)]
    password.write_text("sesame\n")
    relay = t.start()
    t.emit("SET", "forbidden", 1)
    t.emit("RPUSH", "jobs", "allowed")
    t.catch_up()
    equal((t.jobs(), t.cache.get("forbidden")), (["allowed"], None))
    mentions(t.dead_letters()[0]["reason"], "NOPERM")
    relay.stop()
    password.write_text("wrong\n")
    mentions(t.run(code=1), "password")


def test_only_allowed_roles_emit_but_all_writers_invalidate(t: Fixture) -> None:
    t.sql('CREATE ROLE "Web-App" LOGIN; CREATE ROLE clerk LOGIN; CREATE TABLE users (id int); GRANT INSERT, TRUNCATE ON users TO clerk')
    t.start("--allow", "Web-App")
    t.sql("SELECT quorate.invalidate('users', 'user:{id}')")
    t.connect("Web-App").execute("SET search_path = ''; SELECT quorate.emit('RPUSH', 'jobs', 'allowed'), quorate.receipt()")
    clerk = t.connect("clerk")
    for call in ("emit('DEL', 'jobs')", "emit_to(0, 'DEL', 'jobs')", "emit_bytes(0, 'DEL', 'jobs')", "receipt()", "invalidate('users', 'jobs')"):
        raises(psycopg.errors.InsufficientPrivilege, "permission denied", partial(clerk.execute, f"SELECT quorate.{call}"))
    raises(psycopg.DatabaseError, "quorate: ", partial(clerk.execute, "TRUNCATE users"))
    t.sql("GRANT SELECT (id) ON users TO clerk")
    for statement in ("INSERT INTO users VALUES (1)", "TRUNCATE users"):
        t.cache.set("user:1", "cached")
        clerk.execute(statement)
        t.catch_up()
        equal((t.jobs(), t.cache.get("user:1")), (["allowed"], None))
    equal(t.sql("SELECT array_agg(proname) FROM pg_proc WHERE prosecdef AND coalesce(proconfig::text, '') !~ 'search_path'"), None)


def test_a_role_that_is_taken_out_of_a_list_loses_its_rights(t: Fixture) -> None:
    roles = ["stays", "it's gone", "shared", "migrated"]
    for role in (*roles, "dropped"):
        t.sql(f'CREATE ROLE "{role}" LOGIN')
    sessions = {role: t.enter_context(psycopg.connect(t.url, user=role, autocommit=True)) for role in roles}

    def install(*listed: str) -> None:
        t.run("install", "--revoke-unlisted", *(f"--allow={role}" for role in listed))

    def is_allowed(role: str, statement: str) -> bool:
        try:
            return bool(sessions[role].execute(statement))
        except psycopg.errors.InsufficientPrivilege:
            return False

    def check(*allowed: str) -> None:
        for statement in ("SELECT quorate.emit('DEL', 'k')", "TABLE quorate.outbox"):
            equal(tuple(role for role in roles if is_allowed(role, statement)), allowed)

    t.run("install", "--allow", "migrated")
    install("stays", "it's gone", "shared", "dropped", "postgres")
    t.run("install")
    check(*roles)
    t.sql('CREATE TABLE users (id int); ALTER TABLE users OWNER TO "it\'s gone"; DROP OWNED BY dropped; DROP ROLE dropped')
    sessions["it's gone"].execute("SELECT quorate.invalidate('users', 'user:{id}')")
    t.name += "_second"
    install("shared")
    t.name = t.name.removesuffix("_second")
    install("stays")
    check("stays", "shared", "migrated")
    sessions["it's gone"].execute("INSERT INTO users VALUES (1)")
    equal(t.sql("SELECT command FROM quorate.commands WHERE kind = 'invalidation'"), ["user:1"])
    t.name += "_second"
    install()
    t.sql("SELECT quorate.disallow('migrated')")
    t.run("install")
    check("stays")
    raises(psycopg.DatabaseError, "owns", partial(t.sql, "SELECT quorate.disallow('postgres')"))


def test_a_role_that_may_read_everything_can_change_nothing(t: Fixture) -> None:
    t.run("install")
    t.sql("CREATE ROLE reports LOGIN IN ROLE pg_read_all_data")
    reports = t.connect("reports")
    for statement in ("SELECT quorate.send('c', 0, '{PING}')", "DELETE FROM quorate.outbox", "INSERT INTO quorate.skipped VALUES ('a', 1, 1, '')"):
        raises(psycopg.errors.InsufficientPrivilege, "permission denied", partial(reports.execute, statement))
    late = t.connect()
    with late.transaction():
        xid = late.execute("SELECT pg_current_xact_id()::text::bigint, quorate.emit('RPUSH', 'jobs', 'second')").fetchone()[0]
        for content in (f"int8send(quorate.era()) || int8send({xid}::bigint)", "'\\x63 00000000 00000001 00000004 50494e47'::bytea", "''::bytea"):
            reports.execute(f"SELECT pg_logical_emit_message(flag, 'quorate', {content}) FROM unnest('{{t,f}}'::bool[]) flag")
        t.emit("RPUSH", "jobs", "first")
    t.relay()
    t.catch_up()
    equal((t.jobs(), t.dead_letters()), (["first", "second"], []))


def test_default_privileges_let_nobody_emit(t: Fixture) -> None:
    t.sql("CREATE ROLE analyst LOGIN; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO analyst")
    t.sql("ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO analyst; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO analyst")
    for _ in range(2):
        t.run("install")
        for statement in ("SELECT quorate.emit('DEL', 'k')", "DELETE FROM quorate.outbox", "TRUNCATE quorate.progress"):
            raises(psycopg.errors.InsufficientPrivilege, "permission denied", partial(t.connect("analyst").execute, statement))
    t.connect("analyst").execute("TABLE quorate.outbox")  # as pg_dump does


def test_a_restore_without_privileges_lets_nobody_emit(t: Fixture) -> None:
    t.sql("CREATE ROLE auditor LOGIN IN ROLE pg_read_all_data")
    t.run("install")
    t.dump()
    t.restore("--clean", "--no-acl")
    relay = t.relay()
    t.catch_up()
    raises(psycopg.errors.InsufficientPrivilege, "permission denied", partial(t.connect("auditor").execute, "SELECT quorate.receipt()"))
    mentions(relay.said(), "--allow")
