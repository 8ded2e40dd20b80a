"""Enqueues RQ jobs in a SQL transaction. A copy of the queue builds the job, and writes it to a recorder."""

import copy
from typing import Any

from ._emitter import Command, Recorder
from ._errors import NotEmittableError

__all__ = ["enqueue", "enqueue_async"]

_SERVER_VERSION = (7, 4, 0)  # as nodes report it


class _Connection(Recorder):
    def _emit(self, commands: list[Command]) -> list[Any]:
        """To RQ, an empty list from a script means that the job is no duplicate, and that its rate limit hasn't released it yet."""
        super()._emit(commands)
        return []


def _record(queue: Any, function: Any, args: tuple[Any, ...], options: dict[str, Any]) -> tuple[Recorder, Any]:
    if not hasattr(queue, "enqueue_call"):
        raise TypeError(f"{queue!r} is no queue of RQ: pass the connection, the queue, and then the function")
    moment, delay = options.pop("enqueue_at", None), options.pop("enqueue_in", None)
    if moment is not None and delay is not None:
        raise TypeError("pass enqueue_at or enqueue_in, not both")
    if options.get("pipeline") is not None:
        raise TypeError("leave out pipeline: the job is sent on the SQL connection")
    if options.get("depends_on"):
        raise NotEmittableError("depends_on can't be emitted, since RQ reads the state of those jobs. Enqueue a job that enqueues this one")
    if not queue.is_async:
        raise NotEmittableError(f"the queue {queue.name!r} has is_async=False, so it would run the job before the commit")
    twin = copy.copy(queue)
    twin.connection = _Connection(int(queue.connection.connection_pool.connection_kwargs.get("db") or 0))
    twin.redis_server_version = _SERVER_VERSION
    # django-rq would put the call off until after the commit. Version 4.3 goes by the mode, and earlier ones have the method.
    twin._commit_mode = "auto"
    twin.enqueue_call = getattr(twin, "original_enqueue_call", twin.enqueue_call)
    if moment is not None:
        job = twin.enqueue_at(moment, function, *args, **options)
    elif delay is not None:
        job = twin.enqueue_in(delay, function, *args, **options)
    else:
        job = twin.enqueue(function, *args, **options)
    if not twin.connection.commands:
        raise NotEmittableError(f"{type(queue).__name__} has written no job. A subclass must enqueue at once, on its own connection")
    job.connection = queue.connection
    return twin.connection, job


def enqueue(connection: Any, queue: Any, function: Any, /, *args: Any, **options: Any) -> Any:
    """Like `queue.enqueue(function, *args, **options)`, but the job is enqueued only if the connection commits. Returns the `Job`.

    `connection` is as for `quorate.Emitter`. The options `enqueue_at` (a datetime) and `enqueue_in` (a timedelta) schedule the job.
    """
    recorder, job = _record(queue, function, args, options)
    recorder.emit_on(connection)
    return job


async def enqueue_async(connection: Any, queue: Any, function: Any, /, *args: Any, **options: Any) -> Any:
    """`enqueue` for a connection as for `quorate.asyncio.Emitter`."""
    recorder, job = _record(queue, function, args, options)
    await recorder.emit_on_async(connection)
    return job
