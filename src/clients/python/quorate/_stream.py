"""A resumable connection in the shape of asyncio's streams."""

import asyncio
import math
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from ._abandon import BACKLOGS, Route
from ._cluster import Cluster, split
from ._session import Session
from ._wire import HELLO, PAUSE_SECONDS, SILENCE_SECONDS


def _dial_in_thread(tls: ssl.SSLContext | None, address: str, seconds: float) -> socket.socket:
    host, port = split(address)
    tcp = socket.create_connection((host, port), seconds)
    return tls.wrap_socket(tcp, server_hostname=host) if tls else tcp


class _Link(asyncio.Protocol):
    """One TCP connection. Its events count only while it is the stream's current one."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._tcp: asyncio.BaseTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tcp = transport

    def data_received(self, data: bytes) -> None:
        if self._stream.tcp is self._tcp:
            self._stream.receive(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._tcp and self._stream.tcp is self._tcp:
            self._stream.fail(exc or OSError("the node has closed the connection"))


class Stream(asyncio.ReadTransport):
    """The transport of `reader`, and what redis-py needs of a `StreamWriter`. It runs on callbacks, so a cancelled read loses nothing."""

    def __init__(self, cluster: Cluster, tls: Any, keepalive: Mapping[int, Any] | None, patience: Callable[[], float]) -> None:
        super().__init__()
        self.transport = self
        self.reader = asyncio.StreamReader()
        self.reader.set_transport(self)
        self.session = Session(Route(cluster, partial(_dial_in_thread, tls)), self.reader.feed_data, patience)
        self.settled = asyncio.Event()  # it has connected, or given up
        self.tcp: asyncio.Transport | None = None
        self._tls, self._keepalive = tls, keepalive
        self._pid = os.getpid()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_at = math.inf
        self._moved_at = 0.0
        self._unsent = 0
        self._is_full = self._is_paused = False
        self._dialling = self._loop.create_task(self._dial())
        self._set_alarm()

    async def admit(self, data: bytes) -> None:
        """Waits until `data` may be written."""
        if BACKLOGS:
            for pause in self.session.pauses_before(data):
                await asyncio.sleep(pause)

    def writelines(self, chunks: Iterable[bytes]) -> None:
        if output := self.session.write(b"".join(chunks)):
            self._proceed(output)
        self._set_alarm()

    async def drain(self) -> None:
        """The session keeps all bytes until they are answered, so waiting would save no memory."""

    def is_closing(self) -> bool:
        return False  # so that `writelines` raises the error that may be retried

    def close(self) -> None:
        if self._pid == os.getpid():
            if self.tcp and not self.tcp.is_closing():
                self.tcp.write(self.session.farewell())
            self.session.close()
        else:  # a forked child shares the connection with its parent
            self.session.give_up("the connection belongs to the parent process", abandons=False)
        if self._alarm:
            self._alarm.cancel()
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

    def fail(self, cause: BaseException) -> None:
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
        except TimeoutError:
            return self.fail(TimeoutError(f"no connection within {SILENCE_SECONDS:g} s"))
        except Exception as error:  # noqa: BLE001, since nobody awaits this task: the session reports it
            return self.fail(error)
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

    def _set_alarm(self) -> None:
        """One timer serves many calls, since it may ring early."""
        if (call := self.session.call) and call.end < self._alarm_at:
            if self._alarm:
                self._alarm.cancel()
            self._alarm, self._alarm_at = self._loop.call_later(call.end - time.monotonic(), self._check_timeout), call.end

    def _check_timeout(self) -> None:
        self._alarm, self._alarm_at = None, math.inf
        self.session.check_timeout()
        if self.session.error:
            self.close()
        elif self.session.is_open:
            self._set_alarm()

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
