"""`quorate.celery`, with a real worker. The producer's broker and result backend refuse connections."""

import asyncio
import time
from functools import partial
from typing import Any

import celery
import psycopg
import quorate.celery
from quorate.celery import enqueue

from framework_cases import tasks
from framework_cases.common import dead_port, start_module
from relay_cases.fixture import Fixture
from support.expect import equal, raises
from support.wait import wait_until


def new_app(port: int) -> celery.Celery:
    return tasks.new_app(f"redis://127.0.0.1:{port}/2", f"redis://127.0.0.1:{port}/1")


class Worker:
    def __init__(self, f: Fixture) -> None:
        self.app = new_app(f.nodes.ports[0])
        options = ["--pool=solo", "--without-mingle", "--without-gossip", "--prefetch-multiplier=1"]
        urls = {"TASKS_BROKER": self.app.conf.broker_url, "TASKS_BACKEND": self.app.conf.result_backend}
        start_module(f, "celery", "-A", "framework_cases.tasks", "worker", *options, **urls)

    def state(self, result: Any) -> dict[str, Any]:
        return self.app.backend.get_task_meta(result.id)

    def value(self, result: Any) -> Any:
        wait_until("the task has ended", lambda: self.state(result)["status"] in celery.states.READY_STATES)
        equal(self.state(result)["status"], "SUCCESS")
        return self.state(result)["result"]


def test_celery_runs_what_is_committed(f: Fixture) -> None:
    f.start()
    app, connection = new_app(dead_port(f)), f.connect()
    report, add = app.tasks["report"], app.tasks["add"]
    with connection.transaction(force_rollback=True):
        rolled_back = enqueue(connection, report.s())
    with connection.transaction():
        quiet = enqueue(connection, app.tasks["quiet"].s())
        late, urgent = enqueue(connection, report.s(), priority=9), enqueue(connection, report.s(), priority=0)
        named = enqueue(connection, report.s(17, "grüß"), task_id="order-17")
        binary = enqueue(connection, report.s({b"\xff"}).set(serializer="literal"), compression="zlib")
        routed, by_name = enqueue(connection, app.tasks["routed"].s()), enqueue(connection, app.signature("report"), queue="mail")
        retried, chained = enqueue(connection, report.s(tries=3)), enqueue(connection, add.s(1, 2) | add.s(10))
        f.catch_up()
        equal(f.client(db=2).keys(), [])
    worker = Worker(f)
    assert worker.value(urgent)["at"] < worker.value(late)["at"]
    equal((named.id, named.ignored, worker.value(named)["values"]), ("order-17", False, "(17, 'grüß')"))
    equal(worker.value(binary)["values"], r"({b'\xff'},)")
    equal((worker.value(routed)["queue"], worker.value(routed)["desk"], worker.value(by_name)["queue"]), ("mail", 7, "mail"))
    equal((worker.value(retried)["values"], worker.value(chained.parent), worker.value(chained)), ("()", 3, 13))
    equal((worker.state(rolled_back)["status"], worker.state(quiet)["status"], quiet.ignored), ("PENDING", "PENDING", True))

    due = time.time() + 1
    assert worker.value(enqueue(connection, report.s(), countdown=1))["at"] >= due
    equal(enqueue(connection, worker.app.tasks["add"].s(3, 4)).get(timeout=30), 7)
    equal(worker.value(asyncio.run(enqueue_async(f, add.s(5, 6)))), 11)
    equal(f.dead_letters(), [])


async def enqueue_async(f: Fixture, signature: Any) -> Any:
    async with await psycopg.AsyncConnection.connect(f.url) as connection:
        return await quorate.celery.enqueue_async(connection, signature)


def test_celery_finds_the_database_behind_sentinels(f: Fixture) -> None:
    f.start()
    app = new_app(dead_port(f))
    app.conf.update(broker_write_url=f"sentinel://127.0.0.1:{dead_port(f)}/5", broker_transport_options={"master_name": "quorate"})
    enqueue(f.db, app.tasks["add"].s(1, 2))
    f.catch_up()
    equal(f.client(db=5).llen("celery"), 1)


def test_celery_tells_monitors_of_a_task_at_the_commit(f: Fixture) -> None:
    f.start()
    app, monitor = new_app(dead_port(f)), f.enter_context(f.client(db=2).pubsub())
    app.conf.task_send_sent_event = True
    monitor.psubscribe("*celeryev*")
    wait_until("it has subscribed", monitor.get_message)
    enqueue(f.db, app.tasks["add"].s(1, 2))
    wait_until("the event arrives", lambda: (event := monitor.get_message()) and event["channel"].endswith("task.sent"))
    equal(f.dead_letters(), [])


class Later(celery.Task):
    def apply_async(self, *args: Any, **options: Any) -> None:
        """As a task class does that waits for the commit by itself."""


def test_celery_refuses_what_needs_replies(f: Fixture) -> None:
    f.start()
    app = new_app(dead_port(f))
    add, refused = app.tasks["add"], quorate.NotEmittableError
    group = celery.group(add.s(1, 2), add.s(3, 4))
    for signature in (group, celery.chord(group, add.s(1)), add.s(1, 2) | group):
        raises(refused, "groups and chords", partial(enqueue, f.db, signature))
    raises(refused, "bindings", lambda: enqueue(f.db, add.s(1, 2), exchange="topics", routing_key="a.b"))
    raises(refused, "bindings", lambda: enqueue(f.db, add.s(1, 2), queue="all"))
    raises(refused, "has sent no message", lambda: enqueue(f.db, app.task(tasks.add, name="later", base=Later, shared=False).s(1, 2)))
    raises(TypeError, "task.s(17)", lambda: enqueue(f.db, add))
    raises(TypeError, "missing 1 required", lambda: enqueue(f.db, add.s(1)))
    raises(TypeError, "leave out producer", lambda: enqueue(f.db, add.s(1, 2), producer=object()))
    raises(refused, "redis://", lambda: enqueue(f.db, tasks.new_app("memory://", "cache+memory://").tasks["add"].s(1, 2)))
    app.conf.task_always_eager = True
    equal(enqueue(f.db, add.s(1, 2)).result, 3)
    f.catch_up()
    equal(f.client(db=2).keys(), [])
