"""The client for asyncio."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import cache, partial
from typing import Any, ClassVar, cast

import redis.asyncio
from redis.asyncio.retry import Retry

from ._call import CALL, Call
from ._cluster import DEADLINE_SECONDS, Cluster
from ._conditions import AsyncPipeline as Pipeline
from ._emitter import AsyncEmitter as Emitter
from ._errors import UnknownOutcomeError, UnmetConditionError
from ._load import get_or_load_async as get_or_load
from ._options import fixed_options, patience, read_timeout, refuse_unwatch
from ._pool import adapt, call_of_stand_in, no_slot, note_loan, seconds_for_slot
from ._slots import Slots
from ._stream import Stream
from ._transaction import run_transaction_async as run_transaction
from ._url import for_redis_py
from ._watch import Watch

__all__ = ["ConnectionPool", "Emitter", "Pipeline", "Redis", "UnknownOutcomeError", "UnmetConditionError", "get_or_load", "run_transaction"]

_LOCK_GRACE_SECONDS = 0.02  # lets a connection report its own timeout, which has the cause


def _raise_timeout_in(error: redis.ConnectionError) -> None:
    """redis-py wraps all errors of `_connect`."""
    if isinstance(error.__cause__, redis.TimeoutError):
        raise error.__cause__ from None


class _Connection(redis.asyncio.Connection):
    def __init__(self, cluster: Cluster, **options: Any) -> None:
        super().__init__(**options | fixed_options(Retry))
        self._cluster = cluster
        self._read_timeout, self._own_retry = read_timeout(options), options.get("retry")
        self.waited = 0.0  # for the pool, on behalf of the next request
        self.watch = Watch()
        self.take_place: Callable[[], Awaitable[None]] | None = None  # of a stand-in

    async def _connect(self) -> None:
        if self.take_place:
            await self.take_place()
        keepalive: Any = self.socket_keepalive_options if self.socket_keepalive else None
        stream = Stream(self._cluster, self._connection_arguments().get("ssl"), keepalive, cache(partial(patience, self._own_retry)))
        try:
            await stream.settled.wait()
        except BaseException:
            stream.close()
            raise
        if stream.session.error:
            raise stream.session.take_error()
        self._reader, self._writer = stream.reader, cast(asyncio.StreamWriter, stream)

    async def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        command = command.encode() if isinstance(command, str) else command
        request = command if isinstance(command, bytes) else b"".join(command)
        self.watch.admit(request, self._writer)
        if not self._writer:
            refuse_unwatch(request)
        token = CALL.set(CALL.get() or Call(request, self._read_timeout, self.waited))
        self.waited = 0.0
        try:
            if not self._writer:
                await self.connect()
            if check_health and self.health_check_interval:
                await self.check_health()
            if stream := cast("Stream | None", self._writer):
                await stream.admit(request)
            await super().send_packed_command([request], False)
            self.watch.note_sent(request, self._writer)
        except redis.ConnectionError as error:
            _raise_timeout_in(error)
            raise
        finally:
            CALL.reset(token)

    async def read_response(self, *args: Any, **options: Any) -> Any:
        stream = cast("Stream | None", self._writer)
        try:
            return await super().read_response(*args, **options)
        except redis.ConnectionError as error:
            if type(error) is redis.ConnectionError and stream and stream.reader.at_eof():  # its subclasses are replies
                raise stream.session.take_error() from None
            raise


class _SSLConnection(_Connection, redis.asyncio.SSLConnection):
    pass


class ConnectionPool(redis.asyncio.ConnectionPool):
    """As `quorate.ConnectionPool`."""

    _CLASSES: ClassVar = {redis.asyncio.Connection: _Connection, redis.asyncio.SSLConnection: _SSLConnection}

    def __init__(self, *args: Any, nodes: Iterable[str] | None = None, deadline: float = DEADLINE_SECONDS, **options: Any) -> None:
        super().__init__(*args, **options)
        self._slots = Slots()
        adapt(self, nodes, deadline, ConnectionPool)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Any:
        url, options = for_redis_py(url, options)
        return super().from_url(url, **options)

    def reset(self) -> None:
        self._slots = Slots()
        super().reset()

    async def get_connection(self, *args: Any, **options: Any) -> Any:
        call, get = Call(b"", read_timeout(self.connection_kwargs)), partial(super().get_connection, *args, **options)
        try:
            connection: Any = await self._borrow(get, call)
        except redis.TimeoutError as error:
            connection = self.connection_class(**self.connection_kwargs)
            connection.take_place = partial(self._seat, connection, get, error)
            self._slots.stand_ins[connection] = None
        note_loan(connection, call)
        return connection

    async def ensure_connection(self, connection: Any) -> None:
        """Older versions of redis-py don't notice a stream that has ended."""
        if (stream := connection._writer) and (stream.session.error or stream.session.is_replaced):
            await connection.disconnect(nowait=True)
        await super().ensure_connection(connection)

    async def release(self, connection: Any) -> None:
        slots = self._slots
        if connection in slots.stand_ins:
            connection.take_place = None
            await connection.disconnect(nowait=True)
            if not (connection := slots.stand_ins.pop(connection)):
                return
        has_slot = connection in slots.lent
        slots.lent.discard(connection)
        try:
            await super().release(connection)
        finally:
            if has_slot:
                slots.free()

    async def disconnect(self, inuse_connections: bool = True) -> None:
        for connection in list(self._slots.stand_ins) if inuse_connections else []:
            await connection.disconnect()
        await super().disconnect(inuse_connections)

    async def _borrow(self, get: Callable[[], Awaitable[Any]], call: Call) -> Any:
        slots = self._slots
        if not slots.take(self.max_connections):
            await self._await_slot(slots, call)
        token = CALL.set(call)
        try:
            connection = await self._get_in_time(get, call)
        except BaseException:
            slots.free()
            raise
        finally:
            CALL.reset(token)
        slots.lent.add(connection)
        return connection

    async def _get_in_time(self, get: Callable[[], Awaitable[Any]], call: Call) -> Any:
        """Some versions of redis-py hold the pool's lock while they connect. A call that is alone needs no timer for that."""
        try:
            if call.end == math.inf or self._slots.is_alone():
                return await get()
            async with asyncio.timeout(call.end - time.monotonic() + _LOCK_GRACE_SECONDS):
                return await get()
        except TimeoutError:
            raise redis.TimeoutError(f"no connection within {call.timeout:g} s") from None
        except redis.ConnectionError as error:
            _raise_timeout_in(error)
            raise

    async def _await_slot(self, slots: Slots, call: Call) -> None:
        granted = asyncio.Event()
        if slots.take(self.max_connections, granted.set):
            return
        try:
            async with asyncio.timeout(seconds_for_slot(self, call)):
                await granted.wait()
        except BaseException as error:
            slots.withdraw(granted.set)
            if isinstance(error, asyncio.TimeoutError):
                raise no_slot(self, call) from None
            raise

    async def _seat(self, stand_in: _Connection, get: Callable[[], Awaitable[Any]], error: redis.TimeoutError) -> None:
        place = await self._borrow(get, call_of_stand_in(error))
        self._slots.stand_ins[stand_in], stand_in.take_place = place, None
        await place.disconnect(nowait=True)


class Redis(redis.asyncio.Redis):
    """A `redis.asyncio.Redis` with the arguments of `quorate.Redis`."""

    def __init__(self, nodes: Iterable[str] | None = None, deadline: float = DEADLINE_SECONDS, **options: Any) -> None:
        super().__init__(**options)
        adapt(self.connection_pool, nodes, deadline, ConnectionPool)

    @classmethod
    def from_url(cls, url: str, *args: Any, **options: Any) -> Redis:
        """As `quorate.Redis.from_url`."""
        url, options = for_redis_py(url, options)
        return cast(Redis, super().from_url(url, *args, **options))

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> Pipeline:
        """As in redis-py. Its `require` adds conditions to the transaction."""
        return Pipeline(self.connection_pool, self.response_callbacks, transaction, shard_hint)
