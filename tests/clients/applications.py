#!/usr/bin/env python3
"""
Typical uses of Redis by unmodified client libraries, while the nodes of a cluster are killed in turn.

    QUORATE_BIN=target/debug/quorate python tests/clients/applications.py

The uses are sessions, leaderboards, a rate limiter in Lua, a job queue, a stream with a consumer group, and a lock: first by redis-py in
threads (support/workers.py), then by ioredis (support/applications.mjs). A client uses the next node when its connection breaks. At the
end, acknowledged writes must be there, refused ones must not, and those with an unknown outcome may be (support/ledger.py). Needs the
package `redis`, and node with npm as job_libraries.py does. The last line is "N passed, M failed".

It takes long: `bash tests/long` runs it.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from functools import partial

from support import ledger, npm, workers
from support.nodes import ROOT, Nodes
from support.wait import TIMEOUT_SECONDS, wait_until

SECONDS = int(os.environ.get("QUORATE_TEST_SECONDS", "15"))
# The work that each application must do before a node is killed, while it is down, and after all are back.
STEP = {"sessions": 20, "reads": 20, "points": 20, "looks": 10, "grants": 20, "jobs": 10, "events": 10, "locks": 5}
STEP_SECONDS = 60


# With short timeouts, gateways give up while clients wait, so that these see errors. With the shipped ones, requests outlast an election.
SHORT_TIMEOUTS = {"# request_ms = 10000": "request_ms = 1500", "# txn_ms = 5000": "txn_ms = 1500"}


def with_short_timeouts(text):
    assert "shards = 4\n" in text
    for shipped, wanted in SHORT_TIMEOUTS.items():
        assert shipped in text, f"{shipped} is not in the shipped config"
        text = text.replace(shipped, wanted)
    return text


def progress(run, when):
    before = dict(run.work)

    def holds():
        run.raise_failures()
        return all(run.work.get(what, 0) >= before.get(what, 0) + step for what, step in STEP.items())

    wait_until(f"progress {when}, from {before}", holds, STEP_SECONDS)


def through_kills(nodes, run):
    """Kills each node in turn while it leads a shard, at least once each, until the time is over. Returns the number of kills."""
    end, kills = time.monotonic() + SECONDS, 0
    while kills < 3 or time.monotonic() < end:
        node = kills % 3 + 1
        progress(run, f"before node {node} is killed")
        wait_until(f"node {node} leads a shard", partial(nodes.leads, node))
        nodes.kill(node)
        progress(run, f"without node {node}")
        nodes.start(node)
        nodes.wait_ready()
        kills += 1
    progress(run, "with all nodes")
    without_majority(nodes, run)
    return kills


def without_majority(nodes, run):
    """Kills two nodes at once, so that some requests are refused and others have an unknown outcome until the nodes are back."""
    wait_until("node 3 leads a shard", lambda: nodes.leads(3))
    before = dict(run.outcomes)

    def errors():
        run.raise_failures()
        grown = {word for word, count in run.outcomes.items() if count > before.get(word, 0)}
        return "UNKNOWN" in grown and grown & {"CLUSTERDOWN", "TRYAGAIN"}

    for node in (1, 2):
        nodes.kill(node)
    wait_until("requests fail without a majority", errors, STEP_SECONDS)
    for node in (1, 2):
        nodes.start(node)
    nodes.wait_ready()
    progress(run, "after a majority was gone")


def judge(nodes, run, kind):
    """Ends the run, and compares what the clients were told with what the nodes show."""
    told = run.finish()
    print(f"  {kind}: {dict(sorted(run.work.items()))}; requests: {dict(run.outcomes)}")
    ran, pushed = told["jobs"]["ran"], told["jobs"]["pushed"]
    print(f"  {kind}: {len(pushed)} jobs, {sum(count > 1 for count in ran.values())} ran more than once")
    # If no request was interrupted, or no lock was held beyond its lease, the test has shown nothing.
    assert run.outcomes.get("broken", 0) > 0, f"no request was open when its node was killed: {run.outcomes}"
    assert run.work.get("overstays", 0) > 0, f"no lock was held beyond its lease: {run.work}"
    ledger.check(nodes.ports, told)


class RedisPy:
    def __init__(self, nodes):
        self.run = workers.Run(nodes.ports)
        self.work, self.outcomes = self.run.work, self.run.outcomes
        workers.prepare(self.run)
        workers.start(self.run)

    def raise_failures(self):
        for error in self.run.failures:
            raise error

    def finish(self):
        self.run.stop.set()
        end = time.monotonic() + TIMEOUT_SECONDS
        for thread in self.run.threads:
            thread.join(max(0, end - time.monotonic()))
            self.raise_failures()
            assert not thread.is_alive(), f"{thread.name} does not end"
        return self.run.ledger()

    def close(self):
        self.run.failed.set()


class IoRedis:
    """A node.js process. It prints its progress as lines of JSON; after its input ends, the last line has its ledger."""

    def __init__(self, nodes, folder):
        node, env = npm.install(folder, "ioredis@5")
        self.work, self.outcomes, self.ledger = {}, {}, None
        command = [node, ROOT / "tests/clients/support/applications.mjs", *map(str, nodes.ports)]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, cwd=folder, env=env, stdin=pipe, stdout=pipe, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            told = json.loads(line)
            self.work, self.outcomes = told["work"], told["outcomes"]
            self.ledger = told.get("ledger")

    def raise_failures(self):
        assert self.process.poll() in (None, 0), f"node ended with {self.process.returncode}; see its output above"

    def finish(self):
        self.process.stdin.close()
        self.reader.join(TIMEOUT_SECONDS)
        assert self.process.wait(10) == 0, f"node ended with {self.process.returncode}; see its output above"
        return self.ledger

    def close(self):
        self.process.kill()
        self.process.wait()


def main():
    passed = failed = 0
    for kind, begin in (("redis-py", lambda nodes, _: RedisPy(nodes)), ("ioredis", IoRedis)):
        with tempfile.TemporaryDirectory() as name:
            nodes, run = Nodes(pathlib.Path(name), with_short_timeouts, kills=True), None
            begun = time.monotonic()
            try:
                run = begin(nodes, pathlib.Path(name))
                kills = through_kills(nodes, run)
                judge(nodes, run, kind)
                print(f"{kind} ok, {kills} kills, {time.monotonic() - begun:.0f} s")
                passed += 1
            except Exception:
                traceback.print_exc()
                print(f"{kind} FAILED; {run and dict(run.work)}; requests: {run and dict(run.outcomes)}")
                failed += 1
            finally:
                if run:
                    run.close()
                nodes.stop()
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
