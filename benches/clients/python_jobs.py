"""Jobs that do nothing, by RQ and Celery, for applications.py.

A few processes add jobs at the same time, and then all of them become workers. A worker runs its jobs itself (RQ's SimpleWorker, Celery's
solo pool): how it would pass them to other processes doesn't depend on the store.
"""

import multiprocessing
import multiprocessing.synchronize
import time
import uuid
import warnings
from collections.abc import Callable
from typing import NamedTuple

PROCESSES = 4
TIMEOUT_SECONDS = 120


class Part(NamedTuple):
    """What a process has to do."""

    number: int
    url: str
    queue: str
    jobs: int
    together: multiprocessing.synchronize.Barrier  # passed before the first job is added, after the last one, and when all workers are ready
    done: multiprocessing.synchronize.Semaphore  # released by each job


part: Part  # this process's


def job() -> None:
    part.done.release()


def rq(own: Part) -> None:
    import redis
    from rq import Queue, SimpleWorker

    global part
    part = own
    client = redis.Redis.from_url(own.url)
    queue = Queue(own.queue, connection=client)
    client.ping()
    own.together.wait(TIMEOUT_SECONDS)
    for _ in range(own.jobs):
        queue.enqueue(job)
    own.together.wait(TIMEOUT_SECONDS)
    worker = SimpleWorker([queue], connection=client)
    own.together.wait(TIMEOUT_SECONDS)
    worker.work(logging_level="ERROR")


def celery(own: Part) -> None:
    from celery import Celery
    from celery.exceptions import SecurityWarning
    from celery.signals import worker_ready

    global part
    part = own
    warnings.simplefilter("ignore", SecurityWarning)  # about running as root
    app = Celery("jobs", broker=own.url, backend=own.url)
    task = app.task(name="job")(job)
    app.conf.update(task_default_queue=own.queue, broker_connection_retry_on_startup=True)
    with app.connection_for_write() as connection:
        connection.ensure_connection()
    own.together.wait(TIMEOUT_SECONDS)
    for _ in range(own.jobs):
        task.delay()
    own.together.wait(TIMEOUT_SECONDS)
    worker_ready.connect(lambda **_: own.together.wait(TIMEOUT_SECONDS), weak=False)
    app.Worker(pool="solo", hostname=f"{own.number}@{own.queue}", loglevel="ERROR", quiet=True).start()


def take(library: Callable[[Part], None], own: Part) -> None:
    """Take part in a measurement. An error ends it for all."""
    try:
        library(own)
    except BaseException:
        own.together.abort()
        raise


def rates(library: Callable[[Part], None], addresses: list[str], jobs: int) -> tuple[float, float]:
    """Return how many jobs a second `rq` or `celery` adds, and how many it then runs. The processes are spread over the addresses."""
    together, done = multiprocessing.Barrier(PROCESSES + 1), multiprocessing.Semaphore(0)
    queue, each = f"jobs-{uuid.uuid4()}", -(-jobs // PROCESSES)
    parts = [Part(n, f"redis://{addresses[n % len(addresses)]}/0", queue, each, together, done) for n in range(PROCESSES)]
    processes = [multiprocessing.Process(target=take, args=(library, own)) for own in parts]
    for process in processes:
        process.start()
    times = []
    try:
        for _ in range(3):
            together.wait(TIMEOUT_SECONDS)
            times.append(time.perf_counter())
        for _ in range(each * PROCESSES):
            if not done.acquire(timeout=TIMEOUT_SECONDS):
                raise TimeoutError(f"{library.__name__} has not run all of its {each * PROCESSES} jobs")
        end = time.perf_counter()
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.join()
    begin, added, ready = times
    return each * PROCESSES / (added - begin), each * PROCESSES / (end - ready)
