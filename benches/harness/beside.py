"""Helpers for the benchmarks: a minimal Redis client, a thread that measures latency during other work, and a Redis server."""

import contextlib
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence


class Client:
    """A connection without retries or extra commands, which would distort measurements."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def reply(self) -> bytes:
        """Read a reply: a string with its line end, the line of any other type, or the items of an array joined together."""
        line = self.replies.readline()
        if line[:1] == b"-":
            raise RuntimeError(line.decode())
        if line[:1] == b"$" and int(line[1:]) >= 0:
            return self.replies.read(int(line[1:]) + 2)
        if line[:1] == b"*":
            return b"".join(self.reply() for _ in range(int(line[1:])))
        return line

    def call(self, text: str) -> bytes:
        return self.pipeline([text])[0]

    def pipeline(self, texts: list[str]) -> list[bytes]:
        requests = [text.split() for text in texts]
        out = [f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in requests]
        self.socket.sendall("".join(out).encode())
        return [self.reply() for _ in requests]

    def info(self, section: str, field: str) -> int:
        """Return a number from a section of INFO."""
        lines = self.call(f"INFO {section}").decode().splitlines()
        return next(int(line.partition(":")[2]) for line in lines if line.startswith(f"{field}:"))


class Beside(threading.Thread):
    """Writes a key continuously and records how long each SET takes."""

    def __init__(self, port: int, key: str) -> None:
        super().__init__(daemon=True)
        self.client, self.key, self.over = Client(port), key, False
        self.took: list[float] = []

    def run(self) -> None:
        while not self.over:
            begin = time.perf_counter()
            self.client.call(f"SET {self.key} 1")
            self.took.append((time.perf_counter() - begin) * 1e3)

    def taken(self) -> list[float]:
        """Return the times in ms that were recorded since the last call, sorted."""
        took, self.took = self.took, []
        return sorted(took)

    def stop(self) -> list[float]:
        self.over = True
        self.join()
        return self.taken()


@contextlib.contextmanager
def redis_server(port: int, *options: str, program: Sequence[str] = ("redis-server",)) -> Iterator[int]:
    """Run the installed redis-server, or another program like it, on this port, without persistence unless the options say otherwise."""
    with tempfile.TemporaryDirectory() as folder:
        command = [*program, "--port", str(port), "--save", "", "--appendonly", "no", "--dir", folder, *options]
        server = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        try:
            while True:
                try:
                    Client(port)
                    break
                except OSError:
                    assert server.poll() is None, f"{program[-1]} does not start"
                    time.sleep(0.05)
            yield port
        finally:
            server.terminate()
            server.wait()
