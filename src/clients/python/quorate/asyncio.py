"""The client for asyncio."""

import asyncio
import os
import socket
from collections.abc import Iterable, Mapping
from typing import Any, cast

import redis.asyncio
from redis.asyncio.retry import Retry

from ._load import get_or_load_async as get_or_load
from ._pool import adapt, fixed_options
from ._session import HELLO, PAUSE_SECONDS, SILENCE_SECONDS, Cluster, Session, UnknownOutcomeError, split
from ._transaction import run_transaction_async as run_transaction

__all__ = ["Redis", "UnknownOutcomeError", "get_or_load", "run_transaction"]


class _Link(asyncio.Protocol):
    """One TCP connection. Its events count only while it is the stream's current one."""

    def __init__(self, stream: "_Stream") -> None:
        self._stream = stream
        self._tcp: asyncio.BaseTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tcp = transport

    def data_received(self, data: bytes) -> None:
        if self._stream.tcp is self._tcp:
            self._stream.receive(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._tcp and self._stream.tcp is self._tcp:
            self._stream.fail(exc or "the node has closed the connection")


class _Stream(asyncio.ReadTransport):
    """The transport of `reader`, and what redis-py needs of a `StreamWriter`. It runs on callbacks, so a cancelled read loses nothing."""

    def __init__(self, cluster: Cluster, tls: Any, keepalive: Mapping[int, Any] | None) -> None:
        super().__init__()
        self.transport = self
        self.reader = asyncio.StreamReader()
        self.reader.set_transport(self)
        self.session = Session(cluster, self.reader.feed_data)
        self.settled = asyncio.Event()  # it has connected, or given up
        self.tcp: asyncio.Transport | None = None
        self._tls, self._keepalive = tls, keepalive
        self._pid = os.getpid()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._moved_at = 0.0
        self._unsent = 0
        self._is_full = self._is_paused = False
        self._dialling = self._loop.create_task(self._dial())

    def writelines(self, chunks: Iterable[bytes]) -> None:
        if output := self.session.write(b"".join(chunks)):
            self._proceed(output)

    async def drain(self) -> None:
        """The session keeps all bytes until they are answered, so waiting would save no memory."""

    def is_closing(self) -> bool:
        return False  # so that `writelines` raises the error that may be retried

    def close(self) -> None:
        if self._pid == os.getpid() and self.tcp and not self.tcp.is_closing():  # a forked child shares the connection with its parent
            self.tcp.write(self.session.farewell())
        self.session.give_up("the client was closed")
        self._dialling.cancel()
        self._drop()
        self.reader.feed_eof()
        self.settled.set()

    async def wait_closed(self) -> None:
        await asyncio.wait([self._dialling])

    def pause_reading(self) -> None:
        self._is_full = True

    def resume_reading(self) -> None:
        self._is_full = False
        self._throttle()

    def receive(self, data: bytes) -> None:
        try:
            output = self.session.receive(data)
        except OSError as error:
            return self.fail(error)
        if self.session.error:
            return self.close()
        if not self.session.is_resuming:
            self.settled.set()
        self._proceed(output)

    def fail(self, cause: object) -> None:
        self._drop()
        self.session.fail(cause)
        if self.session.error:
            return self.close()
        self._dialling = self._loop.create_task(self._dial())

    def _drop(self) -> None:
        if self._timer:
            self._timer.cancel()
        if self.tcp:
            self.tcp.abort()
        self.tcp, self._timer, self._is_paused = None, None, False

    async def _dial(self) -> None:
        if self.session.failures > 1:
            await asyncio.sleep(PAUSE_SECONDS)
        try:
            connecting = self._loop.create_connection(lambda: _Link(self), *split(self.session.address), ssl=self._tls)
            self.tcp, _ = await asyncio.wait_for(connecting, SILENCE_SECONDS)
            if self.tcp.is_closing() or self.session.error:
                raise OSError("the node has closed the connection")
            if self._keepalive is not None:
                raw = self.tcp.get_extra_info("socket")
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for option, value in self._keepalive.items():
                    raw.setsockopt(socket.IPPROTO_TCP, option, value)
        except Exception as error:  # noqa: BLE001, since nobody awaits this task: the session reports it
            return self.fail(str(error) or type(error).__name__)
        self._proceed(HELLO)

    def _proceed(self, output: bytes) -> None:
        self._moved_at = self._loop.time()
        if output and self.tcp and not self.tcp.is_closing():
            self.tcp.write(output)
            self._unsent = self.tcp.get_write_buffer_size()
            self._timer = self._timer or self._loop.call_later(SILENCE_SECONDS, self._check_silence)
        self._throttle()

    def _throttle(self) -> None:
        """Leaves a slow subscriber's messages at the node. An open step is always read, or else the node would seem silent."""
        if self.tcp and self._is_paused != (self._is_full and not self.session.is_open):
            self._is_paused = not self._is_paused
            (self.tcp.pause_reading if self._is_paused else self.tcp.resume_reading)()

    def _check_silence(self) -> None:
        self._timer = None
        if not self.tcp:
            return
        if (unsent := self.tcp.get_write_buffer_size()) < self._unsent or self._is_paused:
            self._unsent, self._moved_at = unsent, self._loop.time()
        if self._loop.time() - self._moved_at >= SILENCE_SECONDS:
            try:
                return self._proceed(self.session.after_silence())
            except OSError as error:
                return self.fail(error)
        self._timer = self._loop.call_at(self._moved_at + SILENCE_SECONDS, self._check_silence)


class _Connection(redis.asyncio.Connection):
    def __init__(self, cluster: Cluster, **options: Any) -> None:
        super().__init__(**options | fixed_options(Retry))
        self._cluster = cluster

    async def _connect(self) -> None:
        keepalive: Any = self.socket_keepalive_options if self.socket_keepalive else None
        stream = _Stream(self._cluster, self._connection_arguments().get("ssl"), keepalive)
        try:
            await stream.settled.wait()
        except BaseException:
            stream.close()
            raise
        if stream.session.error:
            raise stream.session.take_error()
        self._reader, self._writer = stream.reader, cast(asyncio.StreamWriter, stream)

    async def read_response(self, *args: Any, **options: Any) -> Any:
        stream = cast("_Stream | None", self._writer)
        try:
            return await super().read_response(*args, **options)
        except redis.ConnectionError as error:
            if type(error) is redis.ConnectionError and stream and stream.reader.at_eof():  # its subclasses are replies
                raise stream.session.take_error() from None
            raise


class _SSLConnection(_Connection, redis.asyncio.SSLConnection):
    pass


class Redis(redis.asyncio.Redis):
    """A `redis.asyncio.Redis` with the arguments of `quorate.Redis`."""

    def __init__(self, nodes: Iterable[str] | None = None, deadline: float = 30, **options: Any) -> None:
        super().__init__(**options)
        adapt(self.connection_pool, nodes, deadline, {redis.asyncio.Connection: _Connection, redis.asyncio.SSLConnection: _SSLConnection})
