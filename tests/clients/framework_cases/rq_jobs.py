"""`quorate.rq`, with a real worker. The producer's connection to the cluster is refused."""

import asyncio
import datetime
from functools import partial
from typing import Any

import django.db
import psycopg
import quorate.rq
import redis
import rq
from quorate.rq import enqueue

from framework_cases.common import dead_port, django_connection, start_module
from framework_cases.tasks import add, fail_once
from relay_cases.fixture import Fixture
from support.expect import equal, raises
from support.wait import wait_until


def client(port: int) -> redis.Redis:
    return redis.Redis.from_url(f"redis://127.0.0.1:{port}/4")


def work(f: Fixture, *options: str) -> None:
    start_module(f, "rq.cli", "worker", f"--url=redis://127.0.0.1:{f.nodes.ports[0]}/4", "--worker-class=rq.SimpleWorker", *options)


def value(job: Any) -> Any:
    wait_until("the job has finished", lambda: job.get_status() == "finished")
    return job.return_value()


def test_rq_runs_what_is_committed(f: Fixture) -> None:
    f.start()
    cluster, connection = client(f.nodes.ports[0]), f.connect()
    queue, real = rq.Queue("orders", connection=client(dead_port(f))), rq.Queue("orders", connection=cluster)
    with connection.transaction(force_rollback=True):
        enqueue(connection, queue, add, 0, 0)
    with connection.transaction():
        plain = enqueue(connection, queue, add, b"\xff", b=b"\0", meta={"desk": 7})
        unique = [enqueue(connection, queue, add, 1, b, job_id="order-17", unique=True) for b in (2, 3)]
        retried = enqueue(connection, queue, fail_once, retry=rq.Retry(1))
        limited = [enqueue(connection, queue, add, 2, b, rate_limit=rq.RateLimit("mail", concurrency=1)) for b in (2, 3)]
        first = enqueue(connection, queue, add, 3, 3, at_front=True)
        f.catch_up()
        equal(cluster.keys(), [])
    f.catch_up()
    equal(real.job_ids, [first.id, plain.id, "order-17", retried.id, limited[0].id])
    work(f, "orders")
    equal([value(real.fetch_job(job.id)) for job in (plain, unique[1], retried, *limited)], [b"\xff\0", 3, "the second try", 4, 5])
    equal(real.fetch_job(plain.id).meta, {"desk": 7})
    handle = asyncio.run(enqueue_async(f, real))
    f.catch_up()
    equal(value(handle), 11)


async def enqueue_async(f: Fixture, queue: rq.Queue) -> Any:
    async with await psycopg.AsyncConnection.connect(f.url) as connection:
        return await quorate.rq.enqueue_async(connection, queue, add, 5, 6)


def test_rq_schedules_jobs_with_the_queues_serializer(f: Fixture) -> None:
    f.start()
    queue = rq.Queue(connection=client(f.nodes.ports[0]), serializer="json")
    past, tomorrow = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC), datetime.timedelta(days=1)
    due, later = enqueue(f.db, queue, add, 1, 2, enqueue_at=past), enqueue(f.db, queue, add, 3, 4, enqueue_in=tomorrow)
    f.catch_up()
    equal(queue.scheduled_job_registry.get_job_ids(), [due.id, later.id])
    work(f, "--serializer=json", "--with-scheduler", "--burst")
    equal((value(due), later.get_status()), (3, "scheduled"))


def test_django_rq_does_not_wait_for_the_commit(f: Fixture) -> None:
    f.start()
    connection = django_connection(f)
    from django_rq.queues import DjangoRQ  # needs Django's settings

    queues = [DjangoRQ(connection=client(dead_port(f)), commit_mode=mode) for mode in ("on_db_commit", "request_finished", "auto")]
    with django.db.transaction.atomic():
        jobs = [enqueue(connection, queue, add, 1, 2) for queue in queues]
    f.catch_up()
    equal(rq.Queue(connection=client(f.nodes.ports[0])).job_ids, [job.id for job in jobs])


def test_rq_refuses_what_needs_replies(f: Fixture) -> None:
    f.start()
    offline = client(dead_port(f))
    call = partial(enqueue, f.db, rq.Queue(connection=offline), add, 1, 2)
    raises(quorate.NotEmittableError, "depends_on", lambda: call(depends_on="order-17"))
    raises(quorate.NotEmittableError, "is_async", lambda: enqueue(f.db, rq.Queue(connection=offline, is_async=False), add, 1, 2))
    raises(TypeError, "leave out pipeline", lambda: call(pipeline=offline.pipeline()))
    raises(TypeError, "no queue of RQ", lambda: enqueue(f.db, add, 1, 2))
    raises(TypeError, "not both", lambda: call(enqueue_at=1, enqueue_in=1))
    raises(TypeError, "pickle", lambda: call(meta={"unpicklable": (n for n in ())}))
    f.catch_up()
    equal(f.client(db=4).keys(), [])
