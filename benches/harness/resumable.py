"""A client of resumable connections (docs/resumable.md), for one short command at a time."""

import contextlib
import os
import socket
import time
from collections.abc import Sequence
from typing import BinaryIO

DEADLINE_SECONDS, SILENCE_SECONDS, PAUSE_SECONDS = 30, 3, 0.1


def message(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


class Resumable:
    """Connects to the first of `ports`, and fails over to the others."""

    def __init__(self, ports: Sequence[int]) -> None:
        self.ports, self.failures = ports, 0
        self.session, self.number, self.state = os.urandom(16).hex(), 1, b""
        self.link: tuple[socket.socket, BinaryIO] | None = None

    def call(self, line: str) -> bytes:
        """Return the reply to an inline command, as it was sent."""
        sent = new = line.encode() + b"\r\n"
        end = time.monotonic() + DEADLINE_SECONDS
        while True:
            try:
                if self.link is None:
                    self.connect()
                    new = message(b"RESUME", self.session.encode(), b"%d" % self.number, self.state) + message(b"STEP", sent)
                else:
                    new = message(b"STEP", new)
                if reply := self.step(new):
                    return reply
                new = b""
            except OSError as error:
                if time.monotonic() > end:
                    raise TimeoutError(f"the outcome of {self.session}-{self.number} is unknown") from error
                self.cut()
                self.failures += 1
                time.sleep(PAUSE_SECONDS)

    def connect(self) -> None:
        tcp = socket.create_connection(("127.0.0.1", self.ports[self.failures % len(self.ports)]), SILENCE_SECONDS)
        self.link = tcp, tcp.makefile("rb")
        tcp.sendall(b"HELLO RESUMABLE\r\n")
        if not (greeting := self.link[1].readline()).startswith(b"+"):
            raise ConnectionError(greeting)

    def step(self, request: bytes) -> bytes:
        assert self.link is not None
        tcp, frames = self.link
        tcp.sendall(request)
        while True:
            if not (line := frames.readline()).startswith(b"+"):
                raise ConnectionError(line)
            kind, _, _, state_size, data_size = line.split()
            state, data = frames.read(int(state_size)), frames.read(int(data_size))
            if kind == b"+FAIL":
                raise RuntimeError(data.decode())
            if kind in (b"+DONE", b"+END"):
                self.number, self.state = self.number + 1, state or self.state
                return data

    def cut(self) -> None:
        """Drop the connection without a word."""
        if self.link is not None:
            self.link[1].close()
            self.link[0].close()
        self.link = None

    def quit(self) -> None:
        self.call("QUIT")
        # The node closes first, so that this side doesn't run out of ports.
        with contextlib.suppress(OSError):
            if self.link is not None:
                self.link[1].read()
        self.cut()
