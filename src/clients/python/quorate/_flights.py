"""Lets the callers of one process share a load. One of those that have missed leads a *flight*, and the others wait for its answer."""

import itertools
import os
import threading
import time
from collections.abc import Hashable
from typing import Any, NamedTuple

tick = itertools.count().__next__  # orders the events of this process


class Answer(NamedTuple):
    value: bytes | None
    as_of: int  # it reflects every invalidation before this tick


class Load(NamedTuple):
    began: int
    marker: bytes | None
    overdue_at: float


class Flight:
    def __init__(self, name: Hashable, leader: object, outcome: Any, seconds: float) -> None:
        self.name, self.leader = name, leader
        self.outcome = outcome  # a future of threads or of asyncio: the answer, or None if the leader has failed
        self.load: Load | None = None
        self.load_by = time.monotonic() + seconds  # a leader that has not begun to load by then is stuck

    def has_lease(self, marker: bytes | None) -> bool:
        """Whether a marker that was read from the key proves that nothing had invalidated the load by then."""
        load = self.load
        return bool(load and load.marker and marker and marker.startswith(load.marker))

    def is_worth_waiting(self, began: int, marker: bytes | None) -> bool:
        if (load := self.load) is None:
            return time.monotonic() < self.load_by
        is_revoked = load.marker is not None and load.began < began and not self.has_lease(marker)
        return not is_revoked and time.monotonic() < load.overdue_at


class Flights:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may end a flight while its thread is in here
        self._current: dict[Hashable, Flight] = {}

    def join(self, own: Flight, began: int, marker: bytes | None) -> Flight:
        """Returns the flight to wait for, or `own`, which the caller then has to lead and to end."""
        with self._lock:
            flight = self._current.get(own.name)
            if flight is None or not flight.is_worth_waiting(began, marker):
                flight = self._current[own.name] = own
            return flight

    def end(self, flight: Flight, answer: Answer | None) -> None:
        with self._lock:
            if self._current.get(flight.name) is flight:
                del self._current[flight.name]
        flight.outcome.set_result(answer)


FLIGHTS = Flights()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=FLIGHTS.reset)  # a child has none of the threads that lead them
