#!/usr/bin/env python3
"""Unmodified cluster clients at the port for cluster mode, while the nodes of a cluster are killed in turn.

    QUORATE_BIN=target/debug/quorate python tests/clients/cluster_port.py

redis-py's RedisCluster and ioredis's Cluster (support/cluster_port.mjs) write keys and read them back. Errors may only be those that clients
of Redis get during a failover, too; the script prints them, and the longest time without an answer. Needs the package `redis`, and node with
npm as job_libraries.py does. The last line is "N passed, M failed".
"""

import collections
import itertools
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from functools import partial

import redis
from redis.cluster import ClusterNode, RedisCluster

from support import npm
from support.nodes import ROOT, Nodes
from support.wait import TIMEOUT_SECONDS, wait_until

# Keys to be written before a node is killed, while it is down, and after it is back.
STEP = 200
# Longer than any request may take: a gateway gives up after 10 s.
SOCKET_SECONDS = 30
FAILOVER_ERRORS = (
    redis.ConnectionError,
    redis.TimeoutError,
    redis.exceptions.ClusterDownError,
    redis.exceptions.TryAgainError,
)


def with_cluster_ports(text):
    for node in (1, 2, 3):
        line = f"\nid = {node}\n"
        assert line in text, f"the shipped config has no node {node}"
        text = text.replace(line, f'{line}redis_cluster = "127.0.0.1:740{node}"\n')
    return text


def cluster_ports(nodes):
    found = re.findall(r'^redis_cluster = "127\.0\.0\.1:(\d+)"', nodes.config.read_text(), re.MULTILINE)
    assert len(found) == 3, f"ports for cluster mode: {found}"
    return [int(port) for port in found]


class RedisPy:
    def __init__(self, ports, _folder):
        seeds = [ClusterNode("127.0.0.1", port) for port in ports]
        self.client = RedisCluster(startup_nodes=seeds, decode_responses=True, socket_timeout=SOCKET_SECONDS)
        self.done, self.longest, self.errors = 0, 0.0, collections.Counter()
        self.over, self.failure = threading.Event(), None
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            self.write()
        except Exception as error:
            self.failure = error

    def write(self):
        last = time.monotonic()
        for n in itertools.count():
            if self.over.is_set():
                return
            try:
                self.client.set(f"redis-py:{n}", n)
                found = self.client.get(f"redis-py:{n}")
            except FAILOVER_ERRORS as error:
                self.errors[type(error).__name__] += 1
                continue
            assert found == str(n), f"redis-py:{n} is {found}"
            now = time.monotonic()
            self.longest, last = max(self.longest, now - last), now
            self.done += 1

    def raise_failure(self):
        if self.failure:
            raise self.failure

    def finish(self):
        self.over.set()
        self.thread.join(TIMEOUT_SECONDS)
        assert not self.thread.is_alive(), "the thread does not end"
        self.raise_failure()

    def close(self):
        self.over.set()


class IoRedis:
    """A node.js process, which prints its progress as lines of JSON until its input ends."""

    def __init__(self, ports, folder):
        node, env = npm.install(folder, "ioredis@5")
        self.done, self.longest, self.errors = 0, 0.0, {}
        command = [node, ROOT / "tests/clients/support/cluster_port.mjs", *map(str, ports)]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, cwd=folder, env=env, stdin=pipe, stdout=pipe, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            told = json.loads(line)
            self.done, self.longest, self.errors = told["done"], told["longest"], told["errors"]

    def raise_failure(self):
        assert self.process.poll() in (None, 0), f"node ended with {self.process.returncode}; see its output above"

    def finish(self):
        self.process.stdin.close()
        self.reader.join(TIMEOUT_SECONDS)
        assert self.process.wait(10) == 0, f"node ended with {self.process.returncode}; see its output above"

    def close(self):
        self.process.kill()
        self.process.wait()


def progress(run, when):
    wanted = run.done + STEP

    def holds():
        run.raise_failure()
        return run.done >= wanted

    wait_until(f"{STEP} more keys {when}", holds)


def through_kills(nodes, run):
    """Kills each node while it leads a shard."""
    for node in (1, 2, 3):
        progress(run, f"before node {node} is killed")
        wait_until(f"node {node} leads a shard", partial(nodes.leads, node))
        nodes.kill(node)
        progress(run, f"without node {node}")
        nodes.start(node)
        nodes.wait_ready()
    progress(run, "with all nodes")


def main():
    passed = failed = 0
    for name, begin in (("redis-py", RedisPy), ("ioredis", IoRedis)):
        with tempfile.TemporaryDirectory() as folder:
            nodes, run = Nodes(pathlib.Path(folder), with_cluster_ports, kills=True), None
            try:
                run = begin(cluster_ports(nodes), pathlib.Path(folder))
                through_kills(nodes, run)
                run.finish()
                print(f"{name} ok: {run.done} keys, longest pause {run.longest:.1f} s, errors: {dict(run.errors)}")
                passed += 1
            except Exception:
                traceback.print_exc()
                print(f"{name} FAILED after {run and run.done} keys")
                failed += 1
            finally:
                if run:
                    run.close()
                nodes.stop()
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
