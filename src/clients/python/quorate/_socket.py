"""A resumable connection in the shape of a blocking socket."""

import contextlib
import os
import selectors
import socket
import threading
import time
from collections.abc import Callable

from ._abandon import BACKLOGS, Route
from ._call import Call
from ._errors import EndedError
from ._session import Session
from ._wire import HELLO, PAUSE_SECONDS, SILENCE_SECONDS

DIAL_SECONDS_MIN = 0.001  # a timeout of 0 would make the socket non-blocking
READ_BYTES = 64 << 10  # more than a TLS record, so that none stays half read where a selector can't see it
Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Socket:
    """What redis-py needs of a socket. While one thread reads, others may write or close, as is usual with pub/sub."""

    def __init__(self, route: Route, patience: Callable[[], float]) -> None:
        self._route = route
        self._inbox = bytearray()
        self.session = Session(route, self._inbox.extend, patience)
        self._tcp: socket.socket | None = None
        self._selector = Selector()
        self._timeout: float | None = None
        self._moved_at = 0.0
        self._pid = os.getpid()
        self._reading = threading.Lock()  # its holder waits for the node, and fails over
        self._writing = threading.RLock()  # guards the session and the order of its output. A finalizer may close us at any point.

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def sendall(self, data: bytes) -> None:
        if self._pid != os.getpid():
            raise EndedError("the connection belongs to the parent process; connect again")
        session = self.session
        if BACKLOGS:
            for pause in session.pauses_before(data):
                time.sleep(pause)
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

    def wait(self, timeout: float | None, call: Call | None = None) -> bool:
        """Returns whether there is data. It completes a failover despite the timeout, since a cache must see the invalidation.

        Only the time limit of `call`, or of the last request, ends that early.
        """
        if timeout == 0 and self._reading.locked():
            return False
        session, end = self.session, None if timeout is None else time.monotonic() + timeout
        with self._reading:
            if call and not session.call:
                session.call = call
            try:
                while not self._inbox:
                    if session.error:
                        self._drop()
                        raise session.take_error()
                    left = None if end is None or session.is_resuming else end - time.monotonic()
                    if not self._advance(left) and left is not None and left <= 0:
                        return False
            finally:
                if call and session.call is call:
                    session.call = None
        return True

    def shutdown(self, how: int) -> None:
        if self._pid != os.getpid():  # a forked child shares the connection with its parent
            return
        with self._writing:
            self._send(self.session.farewell())
            self.session.close()
        if tcp := self._tcp:
            tcp.shutdown(how)

    def close(self) -> None:
        if self._pid == os.getpid():
            with self._writing:
                self.session.close()
        else:
            self.session.give_up("the connection belongs to the parent process", abandons=False)
        self._drop()

    def _drop(self) -> None:
        tcp, self._tcp = self._tcp, None
        if tcp:
            tcp.close()

    def _advance(self, timeout: float | None) -> bool:
        """Takes the node's next bytes or its failure. Returns false if nothing has happened."""
        session = self.session
        try:
            tcp = self._tcp or self._dial()
            if (call := session.call) and session.is_open and (left := call.end - time.monotonic()) < SILENCE_SECONDS:
                timeout = max(0, left if timeout is None else min(left, timeout))
            data = self._read(tcp, timeout)
            with self._writing:
                if data:
                    self._moved_at = time.monotonic()
                    self._send(session.receive(data))
                elif time.monotonic() - self._moved_at >= SILENCE_SECONDS and not session.error:
                    self._send(session.after_silence())
                session.check_timeout()
            return bool(data or session.error) or session.is_resuming
        except OSError as error:
            with self._writing:
                self._drop()
                session.fail(error)
            return True

    def _dial(self) -> socket.socket:
        session = self.session
        with self._writing:
            end = time.monotonic() + session.seconds_left()
        if session.failures > 1:
            time.sleep(max(0, min(PAUSE_SECONDS, end - time.monotonic())))
        tcp = self._route.dial(session.address, max(DIAL_SECONDS_MIN, min(SILENCE_SECONDS, end - time.monotonic())))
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
