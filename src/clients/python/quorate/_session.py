"""The client's side of Quorate's docs/resumable.md, without any I/O."""

import math
import secrets
import time
from collections.abc import Callable, Iterator

import redis

from ._abandon import Route, Step, abandon, backlog_of, forget
from ._call import CALL
from ._commands import has_write, is_atomic
from ._errors import EndedError, UnknownOutcomeError
from ._wire import BEHIND, HEADER, HELD_BYTES, LINE_BYTES, PIECE, PIECE_BYTES, QUIT, SILENCE_SECONDS, message, resume

STARTING = ("CLUSTERDOWN", "LOADING", "TRYAGAIN")
WATCH = b"\r\n$5\r\nWATCH\r\n"
END_OF_WATCH = (b"*1\r\n$4\r\nEXEC\r\n", b"*1\r\n$7\r\nUNWATCH\r\n", b"*1\r\n$7\r\nDISCARD\r\n")
POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.001, 0.05


class _ReplacedError(OSError):
    """The address leads to the cluster that has replaced ours."""


class Session:
    """One resumable connection. Its owner connects to `address`, sends `HELLO`, and then whatever `write` and `receive` return.

    `patience` gives the seconds for which redis-py alone would try an address that refuses the connection.
    """

    def __init__(self, route: Route, deliver: Callable[[bytearray], None], patience: Callable[[], float]) -> None:
        self.address = route.cluster.preferred or route.cluster.given[0]
        self.queued = bytearray()
        self.is_open = True  # a step, or the way to the first one
        self.is_resuming = True  # no step has ended at this address yet, or since a silence
        self.failures = 0  # since the last DONE
        self.call = CALL.get()  # the one that waits for the open step
        self.error: redis.RedisError | None = None  # set when the session is over
        self._route, self._cluster = route, route.cluster
        self._deliver = deliver
        self._patience: Callable[[], float] | None = patience  # None once an address was worth waiting for
        self._cluster_id = ""
        self._name = secrets.token_hex(16)
        self._number = 1
        self._state = b""
        self._sent = bytearray()
        self._earlier = bytearray()  # what earlier steps have consumed of the pending call
        self._takes_part = False  # the open step leaves writes of `sent` behind
        self._outlook: dict[bytes, bytes] = {}  # the states of TAKES and HOLD, until the next DONE
        self._held = bytearray()  # replies that wait until the requests behind a failure are refused
        self._is_holding = False
        self._input = bytearray()
        self._greeted_by: str | None = None  # the last address that got `sent`
        self._is_greeted = False
        self._claim: tuple[str, str] | None = None  # the old and the new id, while the node owes the answer to REPLACES
        self._has_replies = False  # since the last write
        self._is_asking = False  # the call's own request was written, not just its handshake
        self._is_watching = False
        self._ends_watch = False  # the last request does, once it is answered
        self._failed_at = 0.0
        self._last_failure = ""

    @property
    def is_replaced(self) -> bool:
        return self._number > 1 and self._cluster_id != self._cluster.id

    def pauses_before(self, data: bytes) -> Iterator[float]:
        """The seconds to sleep, until `data` can't be overtaken by an abandoned step. Polling serves threads and all event loops alike."""
        if self.error or not backlog_of(self._cluster_id) or not has_write(self._sent + self.queued + data):
            return
        began, pause = time.monotonic(), POLL_SECONDS_MIN
        end = began + max(self._cluster.deadline, SILENCE_SECONDS)  # a short deadline doesn't count while a node may be at work
        while backlog := backlog_of(self._cluster_id):
            now = time.monotonic()
            if now >= end or (now - began >= self._cluster.deadline and backlog.has_failed_at(self._cluster.addresses(), began)):
                raise redis.ConnectionError(f"the write was not sent, since no node has settled an earlier one. {backlog.last_failure}")
            backlog.urge(self._route, end)
            yield pause
            pause = min(2 * pause, POLL_SECONDS_MAX)
            if self.error:
                raise self.take_error()

    def write(self, data: bytes) -> bytes:
        if self.error:
            raise self._ended()
        call = self.call = CALL.get()
        self._has_replies, self._is_asking = False, call is not None and call.request is data
        if self._is_watching:
            self._ends_watch = data.endswith(END_OF_WATCH)
        elif data.find(WATCH, 0, 24) > 0:
            self._is_watching, self._ends_watch = True, False
        self.queued += data
        return b"" if self.is_open else self._open_step()

    def receive(self, data: bytes) -> bytes:
        """Raises `OSError` if the owner has to fail over."""
        buffer, output, has_progress = self._input, b"", False
        buffer += data
        while buffer and not self.error:
            header = HEADER.match(buffer) if self._is_greeted else None
            if header:
                kind, consumed, more, state_size, data_size = header.groups()
                middle = header.end() + int(state_size)
                end = middle + int(data_size)
                has_progress |= end > middle and kind == b"DONE"
                if len(buffer) < end:
                    break
                if kind == b"DONE":
                    output += self._end_step(int(consumed), more == b"1", buffer[header.end() : middle])
                elif kind in (b"TAKES", b"HOLD"):
                    self._outlook[bytes(kind)] = bytes(buffer[header.end() : middle])
                self._take_data(kind, buffer[middle:end])
            elif end := buffer.find(b"\n") + 1:
                output += self._greet(buffer[:end].decode(errors="replace").rstrip())
            elif len(buffer) > LINE_BYTES:
                raise OSError("the reply is not from a Quorate node")
            else:
                break
            del buffer[:end]
        if has_progress and self.call and self._is_asking:  # as in redis-py, the timeout doesn't end a long reply that is arriving
            self.call.end = time.monotonic() + self.call.timeout
        return output

    def after_silence(self) -> bytes:
        """Raises `OSError` if the node owes an answer. Otherwise asks for one, since subscribers and caches would never miss the node."""
        if self.is_open:
            raise TimeoutError(f"silent for {SILENCE_SECONDS:g} s")
        self.is_resuming = True
        return self._open_step()

    def seconds_left(self) -> float:
        """Until the call times out. This parses the request, whereas `call.end` is a lower bound that costs nothing."""
        left = self.call.left() if self.call and self.is_open else math.inf
        if left < math.inf and (has_write(self._sent) or has_write(self.queued)):  # of an earlier call, as before a lone EXEC
            self.call, left = None, math.inf
        return left

    def check_timeout(self) -> None:
        if (call := self.call) and time.monotonic() >= call.end and self.seconds_left() <= 0 and not self.error:
            self._cluster.preferred = self._cluster.after(self.address)
            self.error = redis.TimeoutError(f"no answer from {self.address} within {call.timeout:g} s. {self._last_failure}".rstrip())

    def fail(self, cause: BaseException) -> None:
        """Chooses the next address, or gives up."""
        self.check_timeout()
        if not self.failures:
            self._failed_at = time.monotonic()
        self.failures += 1
        self._last_failure = f"{self.address}: {str(cause) or type(cause).__name__}"
        if isinstance(cause, TimeoutError) or str(cause).startswith(STARTING):
            self._patience = None
        if self.is_replaced:
            self._leave_old_cluster()
        elif not isinstance(cause, _ReplacedError):
            if self._is_overdue():
                self.give_up(f"no node of the cluster can serve; check the addresses and the nodes. {self._last_failure}")
            self.address = self._cluster.after(self.address)
        self.is_open, self.is_resuming, self._is_greeted, self._claim = True, True, False, None
        self._input.clear()
        self._outlook.clear()

    def farewell(self) -> bytes:
        """What to send before the client closes the connection, so that the cluster needn't keep its last replies for a retry."""
        if self.error or self.is_open or self._sent or self.queued:
            return b""
        self.is_open = True
        return PIECE % (len(QUIT), QUIT)

    def close(self) -> None:
        """An application that gives up a call may have met a node that hangs, so new connections begin elsewhere."""
        if not self.error and self.is_open and self.call and self.call.left() < math.inf:
            self._cluster.preferred = self._cluster.after(self.address)
        self.give_up("the client was closed")

    def give_up(self, reason: str, abandons: bool = True) -> None:
        if self.error:
            return
        self._release()
        writes, has_written = has_write(self._sent), has_write(self._earlier)
        if not writes and not has_written:
            self.error = redis.ConnectionError(reason)
            return
        step_id = f"{self._name}-{self._number}"
        # redis-py has one error for a whole pipeline, so an id has to stand for all of its writes.
        is_partial = has_written or self._takes_part or (self.queued and not is_atomic(self._sent + self.queued))
        self.error = UnknownOutcomeError("" if is_partial else step_id, reason)
        if writes and abandons and self.is_open and not self.is_replaced:
            request = resume(self._name, self._number, self._state, self._sent, b"ABANDON")
            abandon(self._cluster_id, Step(step_id, request, self._greeted_by or self.address, self._route))

    def take_error(self) -> redis.RedisError:
        """Only the first caller learns the cause. A subscriber that reads again gets a new connection."""
        error, self.error = self.error, self._ended()
        return error or self.error

    def _ended(self) -> redis.ConnectionError:
        if self._is_watching:  # redis-py would report an `EndedError` as a conflict
            return redis.ConnectionError(f"the connection to {self.address} has ended after WATCH, and the transaction has not run")
        return EndedError(f"the connection to {self.address} has ended; connect again")

    def _is_overdue(self) -> bool:
        now, cluster = time.monotonic(), self._cluster
        if now - self._failed_at >= cluster.deadline:
            return True
        if self._number > 1 or self.failures < len(cluster.addresses()):
            return False
        waited = now - (self.call.began if self.call else self._failed_at)  # the call may have waited for other connections before
        return waited >= cluster.deadline or (cluster.id is None and self._patience is not None and waited >= self._patience())

    def _leave_old_cluster(self) -> None:
        if self._sent or self.queued:
            self.give_up(f"cluster {self._cluster.id} has replaced {self._cluster_id}")
        self.error = self.error or self._ended()

    def _greet(self, line: str) -> bytes:
        cluster, found = self._cluster, line[1:]
        if self._claim:
            old_id, new_id = self._claim
            if line != "+OK":
                raise OSError(f"it belongs to cluster {new_id}, not to {old_id}")
            cluster.replace(old_id, new_id, self.address)
            forget(old_id)
            raise _ReplacedError(f"cluster {new_id} has replaced {old_id}")
        if self._is_greeted or not line.startswith("+"):
            raise OSError(line.removeprefix("-"))
        own_id = cluster.id = cluster.id or found
        if self._number > 1 and self._cluster_id != own_id:
            raise _ReplacedError(f"cluster {own_id} has replaced {self._cluster_id}")
        if found != own_id:
            if self.address not in cluster.given:
                raise OSError(f"it belongs to cluster {found}, not to {own_id}")
            self._claim = own_id, found
            return message(b"REPLACES", own_id.encode())
        self._is_greeted, self._greeted_by, self._cluster_id = True, self.address, found
        return resume(self._name, self._number, self._state, self._sent, b"STEP")

    def _open_step(self) -> bytes:
        piece = self.queued[:PIECE_BYTES]
        del self.queued[:PIECE_BYTES]
        self._sent += piece
        self.is_open = True
        return PIECE % (len(piece), piece)

    def _end_step(self, consumed: int, more: bool, state: bytearray) -> bytes:
        self._number += 1
        if more or self.queued:
            self._earlier += self._sent[:consumed]
        elif self._earlier:
            self._earlier.clear()
        del self._sent[:consumed]
        if state:
            self._state = bytes(state)
        behind = self._take_outlook(more or bool(self.queued))
        if self.is_resuming:
            if self.failures and not self.is_replaced:
                self._cluster.preferred = self.address
            self.is_resuming, self.failures, self._last_failure = False, 0, ""
        self.is_open = more
        if more:
            return behind + PIECE % (0, b"")
        if self.queued:
            return behind + self._open_step()
        self.call = None
        self._is_watching &= not self._ends_watch
        return b""

    def _take_outlook(self, has_more: bool) -> bytes:
        """Returns what has to precede the next step."""
        self._takes_part = self._outlook.pop(b"TAKES", None) is not None
        failed_state = self._outlook.pop(b"HOLD", None)
        self._is_holding = has_more and failed_state is not None
        if not has_more or failed_state is None:
            return b""
        self._state = failed_state
        return BEHIND

    def _release(self) -> None:
        if self._held:
            held, self._held = self._held, bytearray()
            self._deliver(held)

    def _take_data(self, kind: bytes, data: bytearray) -> None:
        if kind in (b"DONE", b"PUSH", b"END"):
            self._has_replies |= bool(data) and kind != b"PUSH"
            if self._is_holding and kind != b"END" and len(self._held) + len(data) <= HELD_BYTES:
                self._held += data
            else:
                self._release()
                if data:
                    self._deliver(data)
        if kind == b"NODES" and not self.is_replaced:
            self._cluster.learnt = data.decode(errors="replace").split()
        elif kind == b"FAIL":
            self.give_up(f"{self.address}: {data.decode(errors='replace')}", abandons=False)
        elif kind == b"END":
            self.error = self._ended()
            # redis-py would repeat a whole pipeline, also its answered commands.
            if self._has_replies and self._sent:
                self.error = redis.ConnectionError(f"{self.address} has closed the connection; only the commands with a reply have run")
