"""Enqueues Celery tasks in a SQL transaction. Celery routes and builds the message, and its Redis transport writes to a recorder."""

from typing import Any

from kombu.transport import redis as transport

from ._emitter import Command, Recorder
from ._errors import NotEmittableError

__all__ = ["enqueue", "enqueue_async"]


class _Broker(Recorder):
    def __init__(self, db: int, prefix: str) -> None:
        super().__init__(db)
        self._prefixer: Any = transport.GlobalKeyPrefixMixin()
        self._prefixer.global_keyprefix = prefix

    def _encode(self, args: tuple[Any, ...]) -> Command:
        return super()._encode(tuple(self._prefixer._prefix_args(args)))

    def ping(self, **options: Any) -> Any:
        """A new channel tests its client."""
        return True


class _Channel(transport.Channel):  # type: ignore[misc]
    broker: _Broker | None = None
    ignores_result: bool | None = None

    def _create_client(self, asynchronous: bool = False) -> _Broker:
        if not self.broker:
            self.broker = _Broker(self._connparams()["db"], self.global_keyprefix)
        return self.broker

    def _close_clients(self) -> None:
        """There are no connections."""

    def _size(self, queue: str) -> int:
        """Declaring a queue asks for its length, which a producer doesn't use."""
        return 0

    def _queue_bind(self, *binding: str) -> None:
        """Workers store the bindings of their queues, so each job needn't repeat them."""

    def get_table(self, exchange: str) -> Any:
        raise NotEmittableError(f"routing by the exchange {exchange!r} needs the broker's bindings. Route the task to a queue instead")

    def basic_publish(self, message: dict[str, Any], *args: Any, **options: Any) -> Any:
        if "ignore_result" in message["headers"]:
            message["headers"]["ignore_result"] = self.ignores_result
        return super().basic_publish(message, *args, **options)


class _Transport(transport.Transport):  # type: ignore[misc]
    Channel = _Channel


def _first_task(signature: Any) -> Any:
    if not hasattr(signature, "subtask_type"):
        raise TypeError(f"{signature!r} is no signature: pass one such as task.s(17)")
    tasks = list(signature.tasks) if signature.subtask_type == "chain" else [signature]
    if not tasks or any(task.subtask_type for task in tasks):
        raise NotEmittableError("groups and chords can't be emitted, since they use the result backend. Enqueue a task that starts them")
    return tasks[0]


def _record(signature: Any, options: dict[str, Any]) -> tuple[Recorder, Any]:
    first, app = _first_task(signature), signature.app
    if taken := {"connection", "producer", "publisher"} & {*options, *signature.options, *first.options}:
        raise TypeError(f"leave out {min(taken)}: the task is sent on the SQL connection")
    if app.conf.task_always_eager:
        return Recorder(0), signature.apply_async(**options)
    with app.connection_for_write() as broker:
        if broker.get_transport_cls() not in (transport.Transport, transport.SentinelTransport):
            raise NotEmittableError(f"Celery's broker is {broker.as_uri()}, but emitting needs a redis:// URL of the relay's cluster")
        broker.transport_cls = _Transport
        channel = broker.default_channel
        # Unless it may ignore the result, Celery subscribes to it now, and so needs the cluster. The channel restores the real setting.
        default = getattr(app.tasks.get(first.task), "ignore_result", None)
        channel.ignores_result = {**first.options, **signature.options, **options}.get("ignore_result", default)
        result = signature.apply_async(**options | {"connection": broker, "ignore_result": True})
        if not channel.broker.commands:
            raise NotEmittableError(f"{first.task} has sent no message. Its apply_async() must call Celery's at once, with all options")
        if first is signature or len(signature.tasks) == 1:
            result.ignored = channel.ignores_result
        return channel.broker, result


def enqueue(connection: Any, signature: Any, /, **options: Any) -> Any:
    """Like `signature.apply_async(**options)`, but the task is enqueued only if the connection commits. Returns its `AsyncResult`.

    `connection` is as for `quorate.Emitter`. `signature` is one such as `ship.s(17)`, or a chain of them.
    """
    recorder, result = _record(signature, options)
    recorder.emit_on(connection)
    return result


async def enqueue_async(connection: Any, signature: Any, /, **options: Any) -> Any:
    """`enqueue` for a connection as for `quorate.asyncio.Emitter`."""
    recorder, result = _record(signature, options)
    await recorder.emit_on_async(connection)
    return result
