#!/usr/bin/env python3
"""Unmodified job libraries, not in cluster mode, with three Quorate processes, two of which are killed while jobs run.

    QUORATE_BIN=target/debug/quorate python tests/clients/job_libraries.py

Celery has its broker in database 0 and its results in database 1, RQ is in database 2, and BullMQ in database 3. All workers and clients
use node 1. Nodes 2 and 3, which lead at least half of the shards, are killed and restarted one after the other. Every job must run, its
result must arrive, and no library may leave keys in another database than its own. Needs the packages `celery[redis]` and `rq`, and node
with npm; BullMQ is installed into a temporary folder. The last line is "N passed, M failed".
"""

import os
import signal
import subprocess
import sys

from support.jobs import run_each
from support.nodes import ROOT
from support.npm import install
from support.wait import TIMEOUT_SECONDS, wait_until

JOBS = 60
DATABASES = 16

TASKS = '''
import os, time
import redis
from celery import Celery

URL = os.environ["QUORATE_URL"]
app = Celery("tasks", broker=URL, backend=os.environ["QUORATE_RESULTS"])
app.conf.broker_connection_retry_on_startup = True
counts = redis.Redis.from_url(URL)


def rq_square(n):
    return run("rq", n)


def run(kind, n):
    time.sleep(0.02)
    counts.hincrby("runs:" + kind, n, 1)
    return n * n


@app.task(acks_late=True)
def square(n):
    return run("celery", n)
'''


def through_kills(nodes, done):
    """Kills node 2 after a third of the jobs and node 3 after two thirds. Each is back before the next step."""

    def wait_for(jobs, when):
        wait_until(f"{jobs} jobs have run {when}", lambda: done() >= jobs)

    for node, share in ((2, JOBS // 3), (3, 2 * JOBS // 3)):
        wait_for(share, f"before node {node} is killed")
        nodes.kill(node)
        wait_for(min(done() + 5, JOBS), f"without node {node}")
        nodes.start(node)
        nodes.wait_ready()
    wait_for(JOBS, "with all nodes")


def environment(nodes, folder, database):
    """The environment for workers whose jobs are in a database, and its URL. This process gets the URLs, too, since it imports `tasks`."""
    server = f"redis://127.0.0.1:{nodes.ports[0]}"
    url = f"{server}/{database}"
    os.environ.update(QUORATE_URL=url, QUORATE_RESULTS=f"{server}/1")
    return dict(os.environ, PYTHONPATH=str(folder), OBJC_DISABLE_INITIALIZE_FORK_SAFETY="YES"), url


def counts_by_database(nodes, pattern):
    """How many keys match the pattern, for each database that has any."""
    import redis

    counts = {}
    for database in range(DATABASES):
        with redis.Redis(port=nodes.ports[0], db=database) as client:
            counts[database] = len(client.keys(pattern))
    return {database: count for database, count in counts.items() if count}


def all_ran(client, kind):
    runs = {int(n): int(count) for n, count in client.hgetall(f"runs:{kind}").items()}
    assert sorted(runs) == list(range(JOBS)), f"missing: {sorted(set(range(JOBS)) - set(runs))}"
    twice = sum(count > 1 for count in runs.values())
    print(f"  {kind}: {JOBS} jobs, {twice} ran twice")


def test_celery(nodes, folder):
    import redis

    env, url = environment(nodes, folder, database=0)
    client = redis.Redis.from_url(url)
    sys.path.insert(0, str(folder))
    import tasks

    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--loglevel", "error"]
    worker = subprocess.Popen(command, env=env, cwd=folder)
    try:
        results = [tasks.square.delay(n) for n in range(JOBS)]
        through_kills(nodes, lambda: client.hlen("runs:celery"))
        assert [result.get(timeout=TIMEOUT_SECONDS) for result in results] == [n * n for n in range(JOBS)]
        all_ran(client, "celery")
        stored, queues = (counts_by_database(nodes, pattern) for pattern in ("celery-task-meta-*", "_kombu.binding.*"))
        assert stored == {1: JOBS}, f"results by database: {stored}"
        assert list(queues) == [0], f"queues by database: {queues}"
    finally:
        worker.send_signal(signal.SIGTERM)
        worker.wait(30)


def test_rq(nodes, folder):
    import redis
    from rq import Queue

    env, url = environment(nodes, folder, database=2)
    client = redis.Redis.from_url(url)
    sys.path.insert(0, str(folder))
    import tasks

    command = [sys.executable, "-m", "rq.cli", "worker", "--url", url, "--worker-class", "rq.SimpleWorker", "--quiet"]
    workers = [subprocess.Popen(command, env=env, cwd=folder) for _ in range(2)]
    try:
        queue = Queue(connection=client)
        jobs = [queue.enqueue(tasks.rq_square, n) for n in range(JOBS)]
        through_kills(nodes, lambda: client.hlen("runs:rq"))
        for n, job in enumerate(jobs):
            wait_until(f"the result of {n}", lambda job=job: job.latest_result() is not None)
            assert job.latest_result().return_value == n * n, job.latest_result()
        all_ran(client, "rq")
        keys = counts_by_database(nodes, "rq:*")
        assert list(keys) == [2], f"keys by database: {keys}"
    finally:
        # After SIGTERM, RQ sometimes waits 60 s for its pub/sub thread, on Redis too.
        for worker in workers:
            worker.kill()
            worker.wait()


def test_bullmq(nodes, folder):
    import redis

    node, env = install(folder, "bullmq@6", "ioredis@5")
    port, database = nodes.ports[0], 3
    client = redis.Redis(port=port, db=database)
    script = ROOT / "tests/clients/support/bullmq.mjs"
    process = subprocess.Popen([node, script, str(port), str(JOBS), str(database)], cwd=folder, env=env)
    try:
        through_kills(nodes, lambda: client.hlen("runs:bullmq"))
        assert process.wait(TIMEOUT_SECONDS) == 0, f"bullmq.mjs exited with {process.returncode}"
        all_ran(client, "bullmq")
        keys = counts_by_database(nodes, "bull:*")
        assert list(keys) == [database], f"keys by database: {keys}"
    finally:
        process.kill()
        process.wait()


if __name__ == "__main__":
    sys.exit(run_each((test_celery, test_rq, test_bullmq), TASKS))
