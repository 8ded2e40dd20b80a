"""The client's side of Quorate's docs/resumable.md, without any I/O."""

import re
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import redis

SILENCE_SECONDS = 3.0
PAUSE_SECONDS = 0.1
PIECE_BYTES = 512 << 10
LINE_BYTES = 64 << 10
HELLO = b"*2\r\n$5\r\nHELLO\r\n$9\r\nRESUMABLE\r\n"
QUIT = b"*1\r\n$4\r\nQUIT\r\n"
RESUME = b"*4\r\n$6\r\nRESUME\r\n$32\r\n%b\r\n$%d\r\n%d\r\n$%d\r\n%b\r\n"
PIECE = b"*2\r\n$4\r\n%b\r\n$%d\r\n%b\r\n"
HEADER = re.compile(rb"\+(\S+) (\d{1,20}) (\d{1,20}) (\d{1,20}) (\d{1,20})\r\n")


class UnknownOutcomeError(redis.RedisError):
    """The commands may or may not have run. `TXN STATUS` with `id` tells which. It is no `ConnectionError`, since those get retried."""

    def __init__(self, id: str, reason: str) -> None:
        super().__init__(id, reason)
        self.id = id

    def __str__(self) -> str:
        return f"the outcome is unknown; ask TXN STATUS {self.id} before you repeat a write. Last failure: {self.args[1]}"


class EndedError(redis.ConnectionError):
    """The connection has ended, and the current request hasn't run. This is the only error that redis-py may retry."""


def split(address: str) -> tuple[str, int]:
    match = re.fullmatch(r"(?:\[(.+)\]|([^\s:/,]+)):(\d{1,5})", address)
    if not match or not 0 < int(match[3]) < 65536:
        raise ValueError(f"{address!r} is no address of a node: write host:port, or [host]:port for IPv6")
    return match[1] or match[2], int(match[3])


@dataclass
class Cluster:
    """What the connections of a client share. It has no lock, so that it survives `fork` and `pickle`."""

    given: list[str]
    deadline: float
    learnt: list[str] = field(default_factory=list, compare=False)
    id: str | None = field(default=None, compare=False)
    worked_last: str | None = field(default=None, compare=False)

    def after(self, address: str) -> str:
        known = list(dict.fromkeys(self.given + self.learnt))
        return known[(known.index(address) + 1) % len(known) if address in known else 0]


class Session:
    """One resumable connection. Its owner connects to `address`, sends `HELLO`, and then whatever `write` and `receive` return."""

    def __init__(self, cluster: Cluster, deliver: Callable[[bytearray], None], is_patient: bool = True) -> None:
        self.address = cluster.worked_last or cluster.given[0]
        self.queued = bytearray()
        self.is_open = True  # a step, or the way to the first one
        self.is_resuming = True  # no step has ended at this address yet, or since a silence
        self.failures = 0  # since the last DONE
        self.is_overdue = False
        self.error: redis.RedisError | None = None  # set when the session is over
        self._cluster = cluster
        self._deliver = deliver
        self._is_patient = is_patient
        self._name = secrets.token_hex(16)
        self._number = 1
        self._state = b""
        self._sent = bytearray()
        self._input = bytearray()
        self._is_greeted = False
        self._has_replies = False  # since the last write
        self._failed_at = 0.0

    def write(self, data: bytes) -> bytes:
        if self.error:
            raise self._ended()
        self._has_replies = False
        self.queued += data
        return b"" if self.is_open else self._open_step()

    def receive(self, data: bytes) -> bytes:
        """Raises `OSError` if the owner has to fail over."""
        buffer, output = self._input, b""
        buffer += data
        while buffer and not self.error:
            header = HEADER.match(buffer) if self._is_greeted else None
            if header:
                kind, consumed, more, state_size, data_size = header.groups()
                middle = header.end() + int(state_size)
                end = middle + int(data_size)
                if len(buffer) < end:
                    break
                if kind == b"DONE":
                    output += self._end_step(int(consumed), more == b"1", buffer[header.end() : middle])
                self._take_data(kind, buffer[middle:end])
            elif end := buffer.find(b"\n") + 1:
                output += self._greet(buffer[:end].decode(errors="replace").rstrip())
            elif len(buffer) > LINE_BYTES:
                raise OSError("the reply is not from a Quorate node")
            else:
                break
            del buffer[:end]
        return output

    def after_silence(self) -> bytes:
        """Raises `OSError` if the node owes an answer. Otherwise asks for one, since subscribers and caches would never miss the node."""
        if self.is_open:
            raise TimeoutError(f"silent for {SILENCE_SECONDS:g} s")
        self.is_resuming = True
        return self._open_step()

    def fail(self, cause: object) -> None:
        """Chooses the next address, or gives up."""
        cluster, now = self._cluster, time.monotonic()
        if not self.failures:
            self._failed_at = now
        self.failures += 1
        tries_once = cluster.id is None or not self._is_patient
        self.is_overdue = self.failures >= len({*cluster.given, *cluster.learnt}) if tries_once else now - self._failed_at >= cluster.deadline
        if self.is_overdue:
            self.give_up(f"no node of the cluster can serve; check the addresses and the nodes. {self.address}: {cause}")
        self.address = cluster.after(self.address)
        self.is_open, self.is_resuming, self._is_greeted = True, True, False
        self._input.clear()

    def farewell(self) -> bytes:
        """What to send before the client closes the connection, so that the cluster needn't keep its last replies for a retry."""
        if self.error or self.is_open or self._sent or self.queued:
            return b""
        self.is_open = True
        return PIECE % (b"STEP", len(QUIT), QUIT)

    def give_up(self, reason: str) -> None:
        if not self.error:
            self.error = UnknownOutcomeError(f"{self._name}-{self._number}", reason) if self._sent else redis.ConnectionError(reason)

    def take_error(self) -> redis.RedisError:
        """Only the first caller learns the cause. A subscriber that reads again gets a new connection."""
        error, self.error = self.error, self._ended()
        return error or self.error

    def _ended(self) -> EndedError:
        return EndedError(f"the connection to {self.address} has ended; connect again")

    def _greet(self, line: str) -> bytes:
        if self._is_greeted or not line.startswith("+"):
            raise OSError(line.removeprefix("-"))
        if self._cluster.id is None:
            self._cluster.id = line[1:]
        if self._cluster.id != line[1:]:
            raise OSError(f"it belongs to cluster {line[1:]}, not to {self._cluster.id}")
        self._is_greeted = True
        output = [RESUME % (self._name.encode(), len(str(self._number)), self._number, len(self._state), self._state)]
        for start in range(0, len(self._sent) or 1, PIECE_BYTES):
            piece = self._sent[start : start + PIECE_BYTES]
            output.append(PIECE % (b"PART" if start + PIECE_BYTES < len(self._sent) else b"STEP", len(piece), piece))
        return b"".join(output)

    def _open_step(self) -> bytes:
        piece = self.queued[:PIECE_BYTES]
        del self.queued[:PIECE_BYTES]
        self._sent += piece
        self.is_open = True
        return PIECE % (b"STEP", len(piece), piece)

    def _end_step(self, consumed: int, more: bool, state: bytearray) -> bytes:
        self._number += 1
        del self._sent[:consumed]
        if state:
            self._state = bytes(state)
        if self.is_resuming:
            self.is_resuming, self._is_patient, self.failures = False, True, 0
            self._cluster.worked_last = self.address
        self.is_open = more
        if more:
            return PIECE % (b"STEP", 0, b"")
        return self._open_step() if self.queued else b""

    def _take_data(self, kind: bytes, data: bytearray) -> None:
        if data and kind in (b"DONE", b"PUSH", b"END"):
            self._has_replies |= kind != b"PUSH"
            self._deliver(data)
        if kind == b"NODES":
            self._cluster.learnt = data.decode(errors="replace").split()
        elif kind == b"FAIL":
            self.give_up(f"{self.address}: {data.decode(errors='replace')}")
        elif kind == b"END":
            self.error = self._ended()
            # redis-py would repeat a whole pipeline, also its answered commands.
            if self._has_replies and self._sent:
                self.error = redis.ConnectionError(f"{self.address} has closed the connection; only the commands with a reply have run")
