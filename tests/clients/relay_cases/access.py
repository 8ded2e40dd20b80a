"""Passwords, TLS, and who may emit."""

import contextlib
import os
import subprocess
import urllib.parse
from collections.abc import Iterator
from functools import partial

import psycopg
import redis

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal, raises
from support.ports import free_base_port
from support.wait import wait_until

PASSWORD = "sesame @:/?#%+é"
ENCODED = urllib.parse.quote(PASSWORD, safe="")


@contextlib.contextmanager
def authentication(t: Fixture, lines: list[str], **settings: str) -> Iterator[None]:
    """Admits only the user `postgres`, and those of these lines of pg_hba.conf."""
    file = t.postgres.folder / f"{t.name}.conf"
    file.write_text("\n".join(["host all postgres 127.0.0.1/32 trust", *lines]))
    t.postgres.hand_over(file)
    t.restart_postgres(hba_file=str(file), **settings)
    yield
    t.restart_postgres()


def relay_once(t: Fixture, url: str, **env: str) -> bool:
    """Relays a commit through this URL, and returns whether the connection had TLS."""
    relay = t.relay(url, QUORATE_LOG="debug", **env)
    t.catch_up()
    has_tls = t.slot("(SELECT ssl FROM pg_stat_ssl WHERE pid = active_pid)")
    relay.stop()
    assert "sesame" not in relay.said(), relay.said()
    return has_tls


def test_passwords_work_and_are_never_shown(t: Fixture) -> None:
    methods = {"by_scram": "scram-sha-256", "by_md5": "md5", "by_text": "password"}
    for user in methods:
        t.sql(f"SET password_encryption = '{'md5' if user == 'by_md5' else 'scram-sha-256'}'")
        t.sql(f"CREATE ROLE {user} LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
    with authentication(t, ["local all postgres trust", *(f"host all {user} 127.0.0.1/32 {method}" for user, method in methods.items())]):
        url = t.postgres.url(t.name, f"by_scram:{ENCODED}")
        said = t.run("install", url=url) + t.run(url=f"{url}?typo=1", code=2) + relays.run("--help", env={"QUORATE_POSTGRES_URL": url})
        for user in methods:
            relay_once(t, t.postgres.url(t.name, f"{user}:{ENCODED}"))
            mentions(refusal := t.run(url=t.postgres.url(t.name, f"{user}:sesame"), code=1), "password", user)
            said += refusal
        assert "sesame" not in said, said
        mentions(t.run(url=t.postgres.url(t.name, "by_scram"), code=1), "PGPASSWORD")
        relay_once(t, t.postgres.url(t.name, "by_scram"), PGPASSWORD=PASSWORD)
        relay_once(t, f"postgresql:///{t.name}?host={t.postgres.folder}&port={t.postgres.port}&user=postgres")


def certificate(t: Fixture, name: str, issuer: str = "") -> str:
    """Makes NAME.pem and NAME.key for 127.0.0.1, or for an authority if there is no issuer. Returns their path without the ending."""
    command = f"openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN={name} -out {name}.pem -keyout {name}.key"
    if issuer:
        command += f" -CA {issuer}.pem -CAkey {issuer}.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    t.postgres.run(*command.split())
    return str(t.postgres.folder / name)


def test_each_sslmode_checks_what_it_promises(t: Fixture) -> None:
    t.run("install")
    mentions(t.run(url=f"{t.url}?sslmode=require", code=1), "TLS")
    ours, theirs = certificate(t, "ours"), certificate(t, "theirs")
    server, client = certificate(t, "server", "ours"), certificate(t, "by_cert", "ours")
    t.sql(f"CREATE ROLE by_cert LOGIN SUPERUSER; CREATE ROLE by_both LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
    lines = ["hostssl all by_cert 127.0.0.1/32 cert", "hostssl all by_both 127.0.0.1/32 scram-sha-256"]
    with authentication(t, lines, ssl="on", ssl_cert_file=f"{server}.pem", ssl_key_file=f"{server}.key", ssl_ca_file=f"{ours}.pem"):
        misnamed, full = t.url.replace("127.0.0.1", "localhost"), f"?sslmode=verify-full&sslrootcert={ours}.pem"
        by_cert = t.postgres.url(t.name, "by_cert") + full
        assert not relay_once(t, f"{t.url}?sslmode=disable")
        for url in (
            t.url,
            f"{misnamed}?sslmode=require",
            f"{misnamed}?sslmode=verify-ca&sslrootcert={ours}.pem",
            t.postgres.url(t.name, f"by_both:{ENCODED}") + full,
            f"{by_cert}&sslcert={client}.pem&sslkey={client}.key",
        ):
            assert relay_once(t, url), url
        for url in (misnamed + full, by_cert, *(f"{t.url}?sslmode={mode}&sslrootcert={theirs}.pem" for mode in ("verify-ca", "verify-full"))):
            mentions(t.run(url=url, code=1), "certificate")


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


def test_messages_with_another_prefix_are_ignored(t: Fixture) -> None:
    t.start()
    t.sql("SELECT pg_create_logical_replication_slot('copy', 'test_decoding')")
    t.emit("RPUSH", "jobs", "once")
    t.catch_up()
    message = t.sql("SELECT data FROM pg_logical_slot_get_binary_changes('copy', NULL, NULL) WHERE position('message:' IN data) = 1")
    head, content = message.split(b" content:", 1)
    for is_transactional in (True, False):
        t.sql("SELECT pg_logical_emit_message(%s, 'quorate', %s)", is_transactional, content)
    t.catch_up()
    equal((t.jobs(), t.dead_letters()), (["once"], []))
    prefix = head.decode().split("prefix: ")[1].split(",")[0]
    equal(t.sql("SELECT count(*) FROM pg_proc WHERE strpos(prosrc, %s) > 0", prefix), 0)  # which every role may read
