#!/usr/bin/env python3
"""redis-py, ioredis, redis-cli and the commands of `quorate` at a cluster of `quorate init --tls`, all of whose ports take only TLS.

    QUORATE_BIN=target/debug/quorate python tests/clients/tls.py

The last line is "N passed, M failed"; the exit code is 1 if M > 0. Needs the package `redis`,
Node.js and redis-cli.
"""

import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import traceback

import redis

from support import npm
from support.ports import free_base_port
from support.wait import wait_until

NODES = (1, 2, 3)


class Cluster:
    def __init__(self, folder):
        self.folder = folder
        self.base = free_base_port()
        self.config = folder / "quorate.toml"
        self.run("init", "--tls", "--base-port", str(self.base), f"{folder}/")
        self.config.write_text(self.config.read_text().replace("./quorate-data", str(folder / "data")))
        self.processes = {}
        for node in NODES:
            self.start(node)

    def run(self, *arguments):
        """Runs a command of `quorate`, and returns its output."""
        command = [os.environ["QUORATE_BIN"], *arguments]
        return subprocess.run(command, cwd=self.folder, check=True, capture_output=True, text=True).stdout

    def start(self, node):
        command = [os.environ["QUORATE_BIN"], "server", "--config", self.config, "--node", str(node)]
        with open(self.folder / f"node{node}.log", "ab") as log:
            self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def client(self, node, **options):
        url = f"rediss://127.0.0.1:{self.base + node - 1}"
        return redis.Redis.from_url(url, ssl_ca_certs=str(self.folder / "tls/authority.pem"), decode_responses=True, **options)

    def serves(self):
        try:
            return all(self.client(node).set(f"ready:{node}:{n}", 1) for node in NODES for n in range(8))
        except redis.RedisError:
            return False

    def stop(self):
        for process in self.processes.values():
            process.kill()
            process.wait()


def clients_are_served_by_every_node(cluster):
    for node in NODES:
        client = cluster.client(node)
        value = "v" * 300_000 * node
        client.set("large", value)
        assert cluster.client(1).get("large") == value
        with client.pipeline() as pipeline:
            for n in range(2000):
                pipeline.incr(f"counter:{n % 7}")
            assert len(pipeline.execute()) == 2000


def messages_arrive(cluster):
    listener = cluster.client(2).pubsub()
    listener.subscribe("news")
    wait_until("it is subscribed", lambda: listener.get_message(timeout=1) is not None)
    cluster.client(3).publish("news", "hello")
    wait_until("the message arrives", lambda: (listener.get_message(timeout=1) or {}).get("data") == "hello")


def plain_clients_are_told_to_use_tls(cluster):
    try:
        redis.Redis(port=cluster.base, protocol=2).ping()
    except redis.RedisError as error:
        assert "TLS" in str(error), error
    else:
        raise AssertionError("a port for TLS has answered a plain client")
    # redis-py sends its first two requests without waiting, so they may arrive together.
    with socket.create_connection(("127.0.0.1", cluster.base), timeout=30) as plain, plain.makefile("rb") as answers:
        plain.sendall(b"*1\r\n$4\r\nPING\r\n" * 2)
        told = answers.readlines()
    assert len(told) == 2 and all(b"TLS" in line for line in told), told


def certificates_of_other_authorities_are_refused(cluster):
    try:
        redis.Redis.from_url(f"rediss://127.0.0.1:{cluster.base}").ping()
    except redis.ConnectionError as error:
        assert "certificate" in str(error).lower(), error
    else:
        raise AssertionError("the client trusts an unknown authority")


def a_renewed_certificate_breaks_no_connection(cluster):
    client = cluster.client(1, single_connection_client=True)
    client.set("kept", "1")
    connected = client.client_id()
    cluster.run("certificate", "node-1", "--hosts", "127.0.0.1")
    log = cluster.folder / "node1.log"
    wait_until("the certificate is in use", lambda: "the new certificate is in use" in log.read_text())
    assert client.get("kept") == "1" and client.client_id() == connected
    assert cluster.client(1).get("kept") == "1"


def the_config_file_tells_commands_to_use_tls(cluster):
    assert "shard-0" in cluster.run("status", "--config", str(cluster.config))
    address = f"rediss://127.0.0.1:{cluster.base}"
    assert cluster.run("txn", "list", "--addr", address, "--cacert", "tls/authority.pem") is not None


def a_dead_node_is_replaced_by_another_leader(cluster):
    cluster.processes[2].kill()
    cluster.processes.pop(2).wait()
    client = cluster.client(1)

    def writes():
        try:
            return all(client.set(f"after:{n}", 1) for n in range(12))
        except redis.RedisError:
            return False

    wait_until("the others serve all shards", writes)
    cluster.start(2)
    wait_until("it is back", cluster.serves)


def clients_with_a_password_go_on_after_a_death_and_a_new_certificate(cluster):
    cluster.client(1).acl_setuser("shop", enabled=True, passwords=["+secret"], keys=["*"], commands=["+@all"])
    authority = str(cluster.folder / "tls/authority.pem")
    node, env = npm.install(cluster.folder, "ioredis@5")
    command = [node, pathlib.Path(__file__).parent / "support/tls.mjs", str(cluster.base), authority, "shop", "secret"]
    pipe = subprocess.PIPE
    counter = subprocess.Popen(command, cwd=cluster.folder, env=env, stdin=pipe, stdout=pipe, text=True)
    client = cluster.client(1, username="shop", password="secret")

    def all_count():
        """Waits until each client has got further."""
        begun = int(counter.stdout.readline())
        while int(counter.stdout.readline()) < begun + 20:
            client.incr("counted:redis-py")
        cli = ["redis-cli", "-p", str(cluster.base), "--tls", "--cacert", authority, "--user", "shop"]
        env = dict(os.environ, REDISCLI_AUTH="secret")
        said = subprocess.run([*cli, "INCR", "counted:redis-cli"], env=env, check=True, capture_output=True, text=True).stdout
        assert said.strip().isdigit(), said

    try:
        all_count()
        cluster.processes[2].kill()
        cluster.processes.pop(2).wait()
        all_count()
        cluster.start(2)
        wait_until("node 2 is back", cluster.serves)
        cluster.run("certificate", "node-1", "--hosts", "127.0.0.1")
        all_count()
        counter.stdin.close()
        acknowledged = [int(line) for line in counter.stdout][-1]
        assert counter.wait(10) == 0
        assert int(client.get("counted:ioredis")) == acknowledged
    finally:
        counter.kill()


TESTS = [
    clients_are_served_by_every_node,
    messages_arrive,
    plain_clients_are_told_to_use_tls,
    certificates_of_other_authorities_are_refused,
    a_renewed_certificate_breaks_no_connection,
    the_config_file_tells_commands_to_use_tls,
    a_dead_node_is_replaced_by_another_leader,
    clients_with_a_password_go_on_after_a_death_and_a_new_certificate,
]


def main():
    failed = 0
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(pathlib.Path(folder))
        try:
            wait_until("the nodes serve clients", cluster.serves)
            for test in TESTS:
                try:
                    test(cluster)
                    print(f"ok      {test.__name__}", flush=True)
                except Exception:
                    failed += 1
                    print(f"FAILED  {test.__name__}\n{traceback.format_exc()}", flush=True)
        finally:
            cluster.stop()
    print(f"{len(TESTS) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


main()
