"""Has the nodes settle the writes that this process has given up: "Abandoning a step" in docs/resumable.md.

Threads do that, also for asyncio, since the work outlives its client and its event loop. The steps can't pile up: while a cluster has one,
no connection begins another write.
"""

import atexit
import contextlib
import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import BinaryIO

from ._cluster import Cluster
from ._wire import HEADER, HELLO, LINE_BYTES, PAUSE_SECONDS, SILENCE_SECONDS, message

KEEP_SECONDS = 600.0
FIRST_ROUND_SECONDS = 0.25
EXIT_SECONDS = 3.0
THREADS_MAX = 8  # for each cluster
LOG = logging.getLogger("quorate")


@dataclass(frozen=True)
class Route:
    """How a client reaches its nodes. `dial` takes an address and a timeout."""

    cluster: Cluster
    dial: Callable[[str, float], socket.socket]


@dataclass(eq=False)
class Step:
    id: str
    request: bytes = field(repr=False)  # it may have the password
    address: str
    route: Route
    forget_at: float = field(default_factory=lambda: time.monotonic() + KEEP_SECONDS)
    is_taken: bool = False  # by a thread


class Backlog:
    """The steps of one cluster."""

    def __init__(self, cluster_id: str, route: Route) -> None:
        self.cluster_id = cluster_id
        self.route = route  # of the client that has asked last
        self.steps: list[Step] = []
        self.until = 0.0  # when the threads stop trying
        self.threads = 0
        self.last_failure = "no node has answered yet"
        self._failed_at: dict[str, float] = {}

    def urge(self, route: Route, until: float) -> None:
        """Keeps threads at work until that time."""
        with _changed:
            self.route, self.until = route, max(self.until, until)
            while self.threads < min(len(self.steps), THREADS_MAX) and not sys.is_finalizing():
                self.threads += 1
                try:
                    threading.Thread(target=self._work, name="quorate-abandon", daemon=True).start()
                except RuntimeError as error:
                    self.threads -= 1
                    self.last_failure = f"no thread can be started: {error}"
                    return

    def has_failed_at(self, addresses: list[str], since: float) -> bool:
        return all(self._failed_at.get(address, 0.0) > since for address in addresses)

    def remove(self, steps: list[Step]) -> None:
        with _changed:
            self.steps = [step for step in self.steps if step not in steps]
            if not self.steps and BACKLOGS.get(self.cluster_id) is self:
                del BACKLOGS[self.cluster_id]

    def _work(self) -> None:
        while step := self._take():
            if self._settle(step):
                self.remove([step])
            else:
                LOG.warning("the abandoned step %s is not settled yet, so later writes wait for it: %s", step.id, self.last_failure)
                step.is_taken = False

    def _take(self) -> Step | None:
        with _changed:
            step = next((step for step in self.steps if not step.is_taken), None)
            if step and time.monotonic() < self.until:
                step.is_taken = True
                return step
            self.threads -= 1
            _changed.notify_all()
            return None

    def _settle(self, step: Step) -> bool:
        """Returns whether the step needs no more work."""
        for route, address, seconds in self._attempts(step):
            if time.monotonic() >= step.forget_at or step not in self.steps:
                return True
            try:
                self._ask(step, route, address, seconds)
                return True
            except Exception as error:  # noqa: BLE001, since nobody joins this thread: the log and the waiting writes report it
                self.last_failure, self._failed_at[address] = f"{address}: {error}", time.monotonic()
            if time.monotonic() >= self.until:
                break
            time.sleep(PAUSE_SECONDS)
        return False

    def _attempts(self, step: Step) -> Iterator[tuple[Route, str, float]]:
        """An address that has just failed comes last, or else many steps would each wait for a node that hangs."""
        routes, seconds = {step.address: step.route}, FIRST_ROUND_SECONDS
        while True:
            for route in (self.route, step.route):
                routes |= {address: route for address in route.cluster.addresses() if address not in routes}
            recently = time.monotonic() - SILENCE_SECONDS
            for address in sorted(routes, key=lambda address: max(self._failed_at.get(address, recently), recently)):
                yield routes[address], address, seconds
            routes, seconds = {}, SILENCE_SECONDS

    def _ask(self, step: Step, route: Route, address: str, seconds: float) -> None:
        with route.dial(address, seconds) as tcp, tcp.makefile("rb") as replies:
            tcp.sendall(HELLO)
            found = _line(replies)[1:].decode(errors="replace").rstrip()
            tcp.settimeout(SILENCE_SECONDS)
            if found == self.cluster_id:
                rest = memoryview(step.request)
                while rest:  # the timeout of `sendall` would also end a transfer that makes progress
                    rest = rest[tcp.send(rest[:LINE_BYTES]) :]
                self._await_end(step, replies)
                if route.cluster.id == found and step.address in self._failed_at:
                    route.cluster.preferred = address
                return
            if address in route.cluster.given:
                tcp.sendall(message(b"REPLACES", self.cluster_id.encode()))
                if replies.readline(LINE_BYTES) == b"+OK\r\n":
                    route.cluster.replace(self.cluster_id, found, address)
                    return forget(self.cluster_id)
            raise OSError(f"it belongs to cluster {found}, not to {self.cluster_id}")

    def _await_end(self, step: Step, replies: BinaryIO) -> None:
        while time.monotonic() < step.forget_at:
            header = HEADER.fullmatch(_line(replies))
            size = int(header[4]) + int(header[5]) if header else 0
            if not header or len(replies.read(size)) < size:
                raise OSError("the node has sent no whole frame")
            if header[1] in (b"END", b"FAIL"):
                return


def _line(replies: BinaryIO) -> bytes:
    line = replies.readline(LINE_BYTES)
    if not line.startswith(b"+") or not line.endswith(b"\n"):
        raise OSError(line[:200].decode(errors="replace").strip("-\r\n") or "the node has closed the connection")
    return line


BACKLOGS: dict[str, Backlog] = {}  # by the cluster's id. While it is empty, a request has nothing else to check.
_changed = threading.Condition()  # re-entrant, since the garbage collector may close a connection at any point


def abandon(cluster_id: str, step: Step) -> None:
    with _changed:
        for known in list(BACKLOGS):
            backlog_of(known)  # drops the old steps of clusters that are no longer used
        backlog = BACKLOGS.setdefault(cluster_id, Backlog(cluster_id, step.route))
        backlog.steps.append(step)
        backlog.urge(step.route, time.monotonic() + max(step.route.cluster.deadline, EXIT_SECONDS))


def backlog_of(cluster_id: str) -> Backlog | None:
    with _changed:
        backlog, now = BACKLOGS.get(cluster_id), time.monotonic()
        if backlog and backlog.steps and backlog.steps[0].forget_at <= now:
            backlog.remove([step for step in backlog.steps if step.forget_at <= now])
        return BACKLOGS.get(cluster_id)


def forget(cluster_id: str) -> None:
    with _changed:
        if backlog := BACKLOGS.pop(cluster_id, None):
            backlog.steps = []


@atexit.register
def _finish() -> None:
    with _changed, contextlib.suppress(KeyboardInterrupt):
        _changed.wait_for(lambda: not any(backlog.threads for backlog in list(BACKLOGS.values())), EXIT_SECONDS)


def _adopt() -> None:
    """A child's writes come after its parent's steps, so it keeps them. It has none of the threads."""
    global _changed
    _changed = threading.Condition()
    for backlog in BACKLOGS.values():
        backlog.threads = 0
        for step in backlog.steps:
            step.is_taken = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_adopt)
