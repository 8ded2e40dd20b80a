"""The queue of the calls that wait for a connection of a full pool."""

import threading
from collections.abc import Callable
from typing import Any


class Slots:
    """A freed slot goes straight to the call that has waited longest, so that busy callers starve nobody."""

    def __init__(self) -> None:
        self.lent: set[Any] = set()  # the pool's connections that hold a slot
        self.stand_ins: dict[Any, Any] = {}  # each with the pool's connection whose place it has taken, or None
        self._used = 0
        self._waiting: dict[Callable[[], object], None] = {}
        self._lock = threading.RLock()  # re-entrant, since the finalizer of a pipeline releases its connection

    def take(self, limit: int, wake: Callable[[], object] | None = None) -> bool:
        """Returns whether a slot was free. If not, `wake` is called when the caller has got one."""
        with self._lock:
            if self._used < limit:
                self._used += 1
                return True
            if wake:
                self._waiting[wake] = None
            return False

    def is_alone(self) -> bool:
        """Whether no other call is between taking its slot and getting its connection."""
        return self._used == len(self.lent) + 1

    def withdraw(self, wake: Callable[[], object]) -> None:
        """Leaves the queue, or passes on a slot that has come too late."""
        with self._lock:
            if wake in self._waiting:
                del self._waiting[wake]
            else:
                self.free()

    def free(self) -> None:
        with self._lock:
            if self._waiting:
                wake = next(iter(self._waiting))
                del self._waiting[wake]
                wake()
            else:
                self._used -= 1
