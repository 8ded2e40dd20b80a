"""The client for threads."""

import contextlib
import os
import selectors
import socket
import threading
import time
import weakref
from collections.abc import Iterable
from typing import Any

import redis
from redis.retry import Retry

from ._pool import adapt, fixed_options
from ._session import HELLO, PAUSE_SECONDS, SILENCE_SECONDS, Cluster, EndedError, Session, split

READ_BYTES = 64 << 10  # more than a TLS record, so that none stays half read where a selector can't see it
Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Socket:
    """What redis-py needs of a socket. While one thread reads, others may write or close, as is usual with pub/sub."""

    def __init__(self, owner: "Connection", cluster: Cluster, is_patient: bool) -> None:
        self._owner: Connection = weakref.proxy(owner)
        self._inbox = bytearray()
        self.session = Session(cluster, self._inbox.extend, is_patient)
        self._tcp: socket.socket | None = None
        self._selector = Selector()
        self._timeout: float | None = None
        self._moved_at = 0.0
        self._pid = os.getpid()
        self._reading = threading.Lock()  # its holder waits for the node, and fails over
        self._writing = threading.Lock()  # guards the session, and the order of its output

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def sendall(self, data: bytes) -> None:
        if self._pid != os.getpid():
            raise EndedError("the connection belongs to the parent process; connect again")
        session = self.session
        with self._writing:
            self._send(session.write(data))
        # The caller of `subscribe` may not read for long, so its command must not stay behind an open step.
        if session.queued and not self._reading.locked():
            with self._reading:
                while session.queued and not session.error:
                    self._advance(None)

    def recv(self, size: int) -> bytearray:
        if not self.wait(self._timeout):
            raise TimeoutError("timed out")
        data = self._inbox[:size]
        del self._inbox[: len(data)]
        return data

    def recv_into(self, buffer: bytearray) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def wait(self, timeout: float | None) -> bool:
        """Returns whether there is data. It completes a failover despite the timeout, since a cache must see the invalidation."""
        if timeout == 0 and self._reading.locked():
            return False
        session, end = self.session, None if timeout is None else time.monotonic() + timeout
        with self._reading:
            while not self._inbox:
                if session.error:
                    self.close()
                    raise session.take_error()
                left = None if end is None or session.is_resuming else end - time.monotonic()
                if not self._advance(left) and left is not None and left <= 0:
                    return False
        return True

    def shutdown(self, how: int) -> None:
        # A forked child shares the connection with its parent. The garbage collector may get here while this thread holds the lock.
        if self._pid == os.getpid() and self._writing.acquire(blocking=False):
            try:
                self._send(self.session.farewell())
            finally:
                self._writing.release()
        self.session.give_up("the client was closed")
        if tcp := self._tcp:
            tcp.shutdown(how)

    def close(self) -> None:
        self.session.give_up("the client was closed")
        self._drop()

    def _drop(self) -> None:
        tcp, self._tcp = self._tcp, None
        if tcp:
            tcp.close()

    def _advance(self, timeout: float | None) -> bool:
        """Takes the node's next bytes or its failure. Returns false if nothing has happened."""
        try:
            data = self._read(self._tcp or self._dial(), timeout)
            with self._writing:
                if data:
                    self._moved_at = time.monotonic()
                    self._send(self.session.receive(data))
                elif time.monotonic() - self._moved_at >= SILENCE_SECONDS:
                    self._send(self.session.after_silence())
            return bool(data) or self.session.is_resuming
        except OSError as error:
            with self._writing:
                self._drop()
                self.session.fail(error)
            return True

    def _dial(self) -> socket.socket:
        if self.session.failures > 1:
            time.sleep(PAUSE_SECONDS)
        tcp = self._owner.dial(self.session.address)
        tcp.settimeout(SILENCE_SECONDS)
        self._selector = Selector()
        self._selector.register(tcp, selectors.EVENT_READ)
        self._tcp = tcp
        self._send(HELLO)
        return tcp

    def _read(self, tcp: socket.socket, timeout: float | None) -> bytes:
        if timeout is not None and not self._selector.select(min(timeout, SILENCE_SECONDS)):
            return b""
        try:
            data = tcp.recv(READ_BYTES)
        except TimeoutError:
            return b""
        if not data:
            raise OSError("the node has closed the connection")
        return data

    def _send(self, data: bytes) -> None:
        if not data or not (tcp := self._tcp):
            return
        rest = memoryview(data)
        try:
            while rest:  # the timeout of `sendall` would also end a transfer that makes progress
                rest = rest[tcp.send(rest[:READ_BYTES]) :]
            self._moved_at = time.monotonic()
        except OSError:
            # The reader finds the node's last frames, and then the failure. The override in `SSLSocket` would switch TLS off.
            with contextlib.suppress(OSError):
                socket.socket.shutdown(tcp, socket.SHUT_RDWR)


class Connection(redis.Connection):
    _sock: Any

    def __init__(self, cluster: Cluster, **options: Any) -> None:
        super().__init__(**options | fixed_options(Retry))
        self._cluster = cluster
        self._is_patient = True

    def dial(self, address: str) -> socket.socket:
        self.host, self.port = split(address)
        tcp: socket.socket = super()._connect()
        return tcp

    def _connect(self) -> Socket:
        resumable = Socket(self, self._cluster, self._is_patient)
        self._is_patient = True
        resumable.wait(0)
        return resumable

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        super().send_packed_command([b"".join(command)], check_health)  # one step for a whole pipeline

    def can_read(self, timeout: float | None = 0) -> bool:
        """The parser for hiredis would poll a descriptor, which is also readable for frames without data."""
        if not self._sock:
            self.connect()
        parser: Any = self._parser
        resumable, hiredis, buffer = self._sock, getattr(parser, "_reader", None), parser._buffer
        if not resumable or not (hiredis or hasattr(buffer, "unread_bytes")):
            raise redis.ConnectionError("the client was closed")
        try:
            return bool(hiredis.has_data() if hiredis else buffer.unread_bytes()) or resumable.wait(timeout)
        except redis.ConnectionError:
            self._is_patient = not resumable.session.is_overdue  # the pool connects again at once, and must not wait for a second deadline
            raise


class SSLConnection(Connection, redis.SSLConnection):
    pass


class Redis(redis.Redis):
    """A `redis.Redis` that knows `nodes`, each as "host:port", and tries to fail over for `deadline` seconds.

    `options` are those of redis-py. Its timeouts and retries have no effect. Without `nodes`, the first node is the options' or the pool's.
    """

    def __init__(self, nodes: Iterable[str] | None = None, deadline: float = 30, **options: Any) -> None:
        pool = options.pop("connection_pool", None)
        owns_pool = pool is None
        if owns_pool:  # in a client of its own, since ours may connect in the constructor
            lazy: dict[str, Any] = {**options, "single_connection_client": False}
            maker = redis.Redis(**lazy)
            pool, maker.auto_close_connection_pool = maker.connection_pool, False
        adapt(pool, nodes, deadline, {redis.Connection: Connection, redis.SSLConnection: SSLConnection})
        super().__init__(connection_pool=pool, **options)
        self.auto_close_connection_pool = owns_pool
