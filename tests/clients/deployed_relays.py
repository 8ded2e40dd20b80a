#!/usr/bin/env python3
"""The relays of the Helm chart, Compose and systemd apply commits of a real PostgreSQL, with the arguments and variables in deploy/.

    QUORATE_BIN=target/debug/quorate python tests/clients/deployed_relays.py

Needs helm, PostgreSQL, and the packages `psycopg`, `pyyaml` and `redis`, so `bash tests/long` runs it.
"""

import contextlib
import os
import pathlib
import shutil
import subprocess
import tempfile

import psycopg
import redis

from support.deployed import Command, metric, of_container, of_service, of_unit, overlay, running
from support.expect import raises
from support.helm import Helm, Object, container_of
from support.nodes import Nodes
from support.pods import PASSWORD, Pods
from support.ports import free_port
from support.postgres import Postgres
from support.wait import TIMEOUT_SECONDS, wait_until


def succeeds(command: Command, *more: str) -> None:
    ran = command.run(*more)
    assert ran.returncode == 0, ran


def create_database(postgres: Postgres, database: str, password: str, rule: str = "scram-sha-256") -> None:
    """TCP connections to it must pass `rule` once PostgreSQL has been started again. The Unix socket stays open to all."""
    with postgres.connect() as sql:
        sql.execute(f"CREATE DATABASE {database}")
        sql.execute(f"ALTER ROLE postgres PASSWORD '{password}'")
    rules = postgres.data / "pg_hba.conf"
    kind = "hostssl" if "clientcert" in rule else "host"
    rules.write_text(f"{kind} {database} all 127.0.0.1/32 {rule}\nhost {database} all all reject\n{rules.read_text()}")


def execute(postgres: Postgres, database: str, statement: str, user: str = "postgres") -> None:
    with psycopg.connect(host=str(postgres.folder), port=postgres.port, dbname=database, user=user, autocommit=True) as sql:
        sql.execute(statement)


def check_delivery(postgres: Postgres, database: str, client: redis.Redis, user: str = "postgres") -> None:
    job = os.urandom(8).hex()
    execute(postgres, database, f"SELECT quorate.emit('RPUSH', 'jobs', '{job}')", user)
    assert client.blpop(["jobs"], TIMEOUT_SECONDS) == (b"jobs", job.encode())


def start_pods(pods: Pods, found: dict[str, Object]) -> redis.Redis:
    subprocess.run([pods.binary, "init", "--tls"], cwd=pods.secrets, stdout=subprocess.DEVNULL, check=True)
    for pod in (1, 2, 3):
        pods.start(pod, container_of(found["StatefulSet"]))
    pods.wait_ready(1, 2, 3)
    files = {"ssl_ca_certs": "authority.pem", "ssl_certfile": "node-1.pem", "ssl_keyfile": "node-1.key"}
    tls = {option: str(pods.secrets / "tls" / file) for option, file in files.items()}
    return redis.Redis("127.0.0.1", pods.ports[1], password=PASSWORD, ssl=True, **tls)


def require_certificates(postgres: Postgres, tls: pathlib.Path, files: pathlib.Path, mode: int) -> None:
    """Gives PostgreSQL one of the certificates in `tls`, and fills the relay's secret `files` with another."""
    server = {"ssl_ca_file": "authority.pem", "ssl_cert_file": "node-2.pem", "ssl_key_file": "node-2.key"}
    for file in server.values():
        postgres.hand_over(shutil.copy(tls / file, postgres.data / file))
    create_database(postgres, "shop", "secret", "scram-sha-256 clientcert=verify-ca")
    postgres.stop()
    postgres.start(ssl="on", **server)
    files.mkdir()
    for source, target in (("authority.pem", "ca.crt"), ("node-3.pem", "tls.crt"), ("node-3.key", "tls.key")):
        # The files of a secret belong to root.
        shutil.copy(tls / source, files / target).chmod(mode if os.geteuid() == 0 else 0o400)


def the_chart_installs_and_relays_with_mutual_tls(folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
    files = {"tls_certificate": "node-1.pem", "tls_key": "node-1.key", "tls_authority": "authority.pem"}
    settings: Object = {key: f"/run/secrets/quorate/tls/{file}" for key, file in files.items()}
    settings |= {"tls_ports": ["peer", "client", "admin"], "tls_client_certificates": "required"}
    files = {"PGSSLROOTCERT": "ca.crt", "PGSSLCERT": "tls.crt", "PGSSLKEY": "tls.key"}
    env = {name: f"/run/secrets/postgres/{file}" for name, file in files.items()}
    relay = {"secret": "pg", "files": "pg-tls", "env": env, "install": True, "allow": ["web app"]}
    found = Helm(folder).render(settings=settings, relays={"shop_1": relay})
    pod = found["Deployment"]["spec"]["template"]["spec"]
    pods, postgres = stack.enter_context(Pods(folder)), stack.enter_context(contextlib.closing(Postgres()))
    client = start_pods(pods, found)
    require_certificates(postgres, pods.secrets / "tls", folder / "files", pod["volumes"][-1]["secret"]["defaultMode"])
    execute(postgres, "shop", 'CREATE ROLE "web app" LOGIN')

    secrets = {"pg": {"url": f"postgres://postgres:secret@127.0.0.1:{postgres.port}/shop?sslmode=verify-full"}}
    places = {"cache:6379": f"127.0.0.1:{pods.ports[1]}", "/run/secrets/quorate": pods.secrets, "/run/secrets/postgres": folder / "files"}
    install = of_container(pod["initContainers"][0], secrets).local(places)
    first, second = free_port(), free_port()
    relays = {port: of_container(pod["containers"][0], secrets).local(places | {":7400": f":{port}"}) for port in (first, second)}
    with contextlib.ExitStack() as standby:
        succeeds(install)
        with running(relays[first], first):
            check_delivery(postgres, "shop", client, "web app")
            succeeds(install)  # in the second pod, while the first one holds the slot
            standby.enter_context(running(relays[second], second))
            assert [metric(port, "active", "shop_1") for port in (first, second)] == [1, 0]
        check_delivery(postgres, "shop", client, "web app")

    unlisted = Helm(folder).render(settings=settings, relays={"shop_1": relay | {"allow": []}})["Deployment"]["spec"]["template"]["spec"]
    succeeds(of_container(unlisted["initContainers"][0], secrets).local(places))
    with psycopg.connect(host=str(postgres.folder), port=postgres.port, dbname="shop", user="web app") as sql:
        raises(psycopg.errors.InsufficientPrivilege, "permission denied", lambda: sql.execute("SELECT quorate.receipt()"))
    succeeds(install)

    with postgres.connect() as sql:
        wait_until("the slot is free", lambda: sql.execute("SELECT active FROM pg_replication_slots").fetchone() == (False,))
    execute(postgres, "shop", "SELECT pg_drop_replication_slot('shop_1')")
    with running(relays[first], first):
        check_delivery(postgres, "shop", client, "web app")
        with psycopg.connect(host=str(postgres.folder), port=postgres.port, dbname="shop", user="postgres", autocommit=True) as sql:
            wait_until("the outbox is empty", lambda: not sql.execute("TABLE quorate.outbox").fetchone())
    client.delete("{quorate}:relay:shop_1")
    assert install.run().returncode == relays[first].run().returncode == 1, "no new pod hides a gap"
    succeeds(relays[first], "resume")  # as deploy/README.md has it
    succeeds(install)
    with running(relays[first], first):
        check_delivery(postgres, "shop", client, "web app")


def compose_installs_and_relays(folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
    service = overlay()["postgres"]
    settings = {"wal_level": "replica"} | dict(word.split("=") for word in service["command"] if "=" in word)
    postgres, nodes, port = stack.enter_context(contextlib.closing(Postgres(**settings))), Nodes(folder), free_port()
    stack.callback(nodes.stop)
    database = service["environment"]["POSTGRES_DB"]
    create_database(postgres, database, service["environment"]["POSTGRES_PASSWORD"])
    postgres.stop()
    postgres.start()
    places: dict[str, object] = {f"db{node}:7001": f"127.0.0.1:{there}" for node, there in enumerate(nodes.ports, 1)}
    places |= {"postgres:5432": f"127.0.0.1:{postgres.port}", "0.0.0.0:7400": f"127.0.0.1:{port}"}
    for _ in ("the first `up`", "a later one"):
        succeeds(of_service("relay-install").local(places))
        with running(of_service("relay").local(places), port):
            check_delivery(postgres, database, redis.Redis("127.0.0.1", nodes.ports[0]))


def systemd_runs_a_relay_for_each_database(folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
    postgres, nodes = stack.enter_context(contextlib.closing(Postgres())), Nodes(folder)
    stack.callback(nodes.stop)
    client, databases = redis.Redis("127.0.0.1", nodes.ports[0]), {"quorate": "shop", "billing": "invoices"}
    client.execute_command("ACL SETUSER relay on >word ~{quorate}:* ~jobs +@all -@dangerous")
    (folder / "relay.password").write_text("word\n")
    shared = {"RELAY_NODES": ",".join(f"127.0.0.1:{port}" for port in nodes.ports), "PGPASSWORD": "secret"}
    shared |= {"QUORATE_USER": "relay", "QUORATE_PASSWORD_FILE": str(folder / "relay.password")}
    for database in databases.values():
        create_database(postgres, database, "secret")
    postgres.stop()
    postgres.start()
    for name, database in databases.items():
        port = free_port()
        unit = of_unit(name, QUORATE_POSTGRES_URL=postgres.url(database), RELAY_OPTIONS=f"--metrics=127.0.0.1:{port}", **shared)
        assert unit.run().returncode == 1, "it isn't installed yet"
        succeeds(unit, "install")
        stack.enter_context(running(unit, port))
    for database in databases.values():
        check_delivery(postgres, database, client)


TESTS = (the_chart_installs_and_relays_with_mutual_tls, compose_installs_and_relays, systemd_runs_a_relay_for_each_database)

if __name__ == "__main__":
    for test in TESTS:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            test(pathlib.Path(folder), stack)
        print(f"ok      {test.__name__}", flush=True)
