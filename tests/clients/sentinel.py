#!/usr/bin/env python3
"""Unmodified clients of Redis Sentinel, with three Quorate processes. The node that a client uses is killed, again and again.

    QUORATE_BIN=target/debug/quorate python tests/clients/sentinel.py

redis-py finds the nodes by `Sentinel(...).master_for(...)`, and Celery by `sentinel://` URLs for its broker and its results. Both must go on at
another node, and redis-py may only get errors about its connection. Needs the package `celery[redis]`. The last line is "N passed, M failed".
"""

import os
import signal
import subprocess
import sys
import time

import redis
from redis.sentinel import Sentinel

from support.jobs import run_each
from support.wait import TIMEOUT_SECONDS, wait_until

NAME = "mymaster"
KILLS = 3
JOBS = 30
RESULT_SECONDS = 10

TASKS = '''
import os
from celery import Celery

URL = os.environ["QUORATE_URL"]
app = Celery("tasks", broker=URL, backend=URL)
app.conf.broker_connection_retry_on_startup = True
app.conf.broker_transport_options = {"master_name": "mymaster"}
app.conf.result_backend_transport_options = {"master_name": "mymaster"}


@app.task
def square(n):
    return n * n
'''


def sentinel_for(nodes):
    return Sentinel([("127.0.0.1", port) for port in nodes.ports], socket_timeout=5)


def node_at(nodes, address):
    return nodes.ports.index(int(address[1])) + 1


def test_redis_py(nodes, folder):
    """A plain Redis behind Sentinel breaks connections during a failover, and so does this, but nothing else may go wrong."""
    sentinel = sentinel_for(nodes)
    client = sentinel.master_for(NAME, decode_responses=True)

    def writes(value):
        try:
            return client.set("last", value) and client.get("last") == value
        except (redis.ConnectionError, redis.TimeoutError):
            return False

    wait_until("the other nodes are replicas", lambda: len(sentinel.discover_slaves(NAME)) == len(nodes.ports) - 1)
    wait_until("the client writes", lambda: writes("first"))
    reader = sentinel.slave_for(NAME, decode_responses=True)
    assert reader.get("last") == "first"
    assert reader.info("server")["run_id"] != client.info("server")["run_id"], "it reads at another node"
    for kill in range(KILLS):
        wait_until("the client writes", lambda kill=kill: writes(f"before {kill}"))
        node = node_at(nodes, client.connection_pool.master_address)
        nodes.kill(node)
        begun = time.monotonic()
        wait_until(f"the client writes without node {node}", lambda kill=kill: writes(f"after {kill}"))
        print(f"  redis-py: {time.monotonic() - begun:.2f} s without node {node}")
        assert node_at(nodes, sentinel.discover_master(NAME)) != node
        nodes.start(node)
        nodes.wait_ready()


def test_celery(nodes, folder):
    url = ";".join(f"sentinel://127.0.0.1:{port}/0" for port in nodes.ports)
    os.environ["QUORATE_URL"] = url
    sys.path.insert(0, str(folder))
    import tasks
    from kombu.exceptions import OperationalError

    def runs(n):
        # With the connection, a job may be lost that a worker was just getting. That is so with any Redis, so it is sent again.
        try:
            return tasks.square.delay(n).get(timeout=RESULT_SECONDS) == n * n
        except (redis.RedisError, OperationalError, tasks.app.backend.TimeoutError, RuntimeError) as error:
            print(f"  celery: job {n}: {error!r}")
            return False

    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--loglevel", "error"]
    worker = subprocess.Popen(command, env=dict(os.environ, PYTHONPATH=str(folder)), cwd=folder)
    try:
        for n in range(JOBS):
            if n in (JOBS // 3, 2 * JOBS // 3):
                nodes.wait_ready()
                node = node_at(nodes, sentinel_for(nodes).discover_master(NAME))
                nodes.kill(node)
                begun = time.monotonic()
                wait_until(f"job {n} runs without node {node}", lambda n=n: runs(n))
                print(f"  celery: {time.monotonic() - begun:.2f} s without node {node}")
                nodes.start(node)
            else:
                wait_until(f"job {n} runs", lambda n=n: runs(n))
    finally:
        worker.send_signal(signal.SIGTERM)
        try:
            worker.wait(TIMEOUT_SECONDS / 4)
        except subprocess.TimeoutExpired:
            worker.kill()


if __name__ == "__main__":
    sys.exit(run_each((test_redis_py, test_celery), TASKS))
