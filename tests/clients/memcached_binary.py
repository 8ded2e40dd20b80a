#!/usr/bin/env python3
"""Unmodified clients of memcached's binary protocol with a three-node Quorate that this script starts.

    QUORATE_BIN=target/debug/quorate python tests/clients/memcached_binary.py

pylibmc is libmemcached, which PHP's sessions use, too. python-binary-memcached and memjs are clients of their own. Each test runs on every
node. The last line is "N passed, M failed"; the exit code is 1 if M > 0. Needs the packages `pylibmc`, `python-binary-memcached` and
`redis`, and node with npm as job_libraries.py does.
"""

import os
import pathlib
import subprocess
import sys
import tempfile
import traceback

import bmemcached
import pylibmc
import redis

from support import npm
from support.nodes import NODES, Nodes, with_memcached

SCRIPT = pathlib.Path(__file__).resolve().parent / "support/memjs.mjs"
TIMEOUT_SECONDS = 60
MANY = {f"many{n}": f"value {n}" for n in range(500)}


def fails(call, kind, why=""):
    try:
        answer = call()
    except kind as error:
        assert why in str(error), error
    else:
        raise AssertionError(f"no {kind.__name__}, but {answer!r}")


def libmemcached(port, others):
    c = pylibmc.Client([f"127.0.0.1:{port}"], binary=True, behaviors={"cas": True, "tcp_nodelay": True})
    assert c.flush_all() and c.set("a", "text") and c.get("a") == "text" and c.get("none") is None
    assert c.add("a", "x") is False and c.add("b", 5) and c.get("b") == 5
    fails(lambda: c.replace("none", "x"), pylibmc.NotFound)
    assert c.replace("a", "new")
    assert c.append("a", "er") and c.prepend("a", "re") and c.get("a") == "renewer"
    assert c.set("n", "10") and c.incr("n", 5) == 15 and c.decr("n", 20) == 0
    fails(lambda: c.incr("none"), pylibmc.NotFound)
    assert c.set_multi(MANY) == [] and c.get_multi([*MANY, "none"]) == MANY
    value, number = c.gets("a")
    assert c.cas("a", value + "!", number) is True and c.cas("a", "lost", number) is False and c.get("a") == "renewer!"
    assert c.touch("a", 100) and 0 < others.ttl("a") <= 100
    assert c.delete("a") is True and c.delete("a") is False and c.delete_multi(list(MANY)) is True
    assert c.get_stats()[0][1]["version"] == b"1.6.18"
    fails(lambda: c.set("big", os.urandom(2 << 20)), pylibmc.TooBig)
    assert c.set("after", "it") and c.get("after") == "it", "the connection goes on"
    assert c.flush_all() and c.get("b") is None


def python_binary_memcached(port, others):
    c = bmemcached.Client((f"127.0.0.1:{port}",))
    assert c.flush_all()
    for value in ("text é", b"bytes", 7, {"a": [1, 2]}, "long " * 10_000):
        assert c.set("typed", value, 100) and c.get("typed") == value
    assert c.add("typed", 1) is False and c.replace("none", 1) is False
    assert c.incr("counter", 3, default=10) == 10 and c.incr("counter", 3) == 13 and c.decr("counter", 20) == 0
    assert c.set_multi(MANY) == [] and c.get_multi([*MANY, "none"]) == MANY
    _, number = c.gets("typed")
    assert c.cas("typed", "new", number) and not c.cas("typed", "lost", number) and c.get("typed") == "new"
    assert c.delete("typed") and c.get("typed") is None
    others.set("shared", "from redis")
    assert c.get("shared") == "from redis"
    others.rpush("list", "x")
    fails(lambda: c.get("list"), bmemcached.exceptions.MemcachedException, "the key holds a list")
    assert c.flush_all() and others.dbsize() == 0
    c.disconnect_all()


def main():
    passed = failed = 0
    with tempfile.TemporaryDirectory() as folder:
        node, env = npm.install(folder, "memjs@1")

        def memjs(port, _):
            command = [node, SCRIPT, f"127.0.0.1:{port}"]
            subprocess.run(command, cwd=folder, env=env, check=True, timeout=TIMEOUT_SECONDS)

        nodes = Nodes(pathlib.Path(folder), with_memcached)
        try:
            for number in range(NODES):
                for test in (libmemcached, python_binary_memcached, memjs):
                    try:
                        test(nodes.memcached_ports[number], redis.Redis(port=nodes.ports[(number + 1) % NODES]))
                        passed += 1
                    except Exception:
                        failed += 1
                        print(f"FAILED {test.__name__} on node {number + 1}")
                        traceback.print_exc(file=sys.stdout)
            nodes.terminate()
        finally:
            nodes.stop()
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
