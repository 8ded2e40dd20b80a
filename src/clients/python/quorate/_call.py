"""The time limit of a call, which also covers all that redis-py does to prepare it."""

import math
import time
from contextvars import ContextVar

from ._commands import may_time_out


class Call:
    """An empty request stands for one that is not known yet, since a pool is asked for a connection without the command."""

    __slots__ = ("_is_checked", "began", "end", "request", "timeout")

    def __init__(self, request: bytes, timeout: float, waited: float = 0.0) -> None:
        self.request, self.timeout = request, timeout
        self.began = time.monotonic() - waited
        self.end = self.began + timeout  # it holds only for reads, which `left` finds out
        self._is_checked = False

    def left(self) -> float:
        """The seconds until the timeout, which are infinite for a write."""
        if not self._is_checked:
            self._is_checked = True
            if not may_time_out(self.request):
                self.end = self.timeout = math.inf
        return self.end - time.monotonic()


# Set while redis-py borrows a connection or sends a request, so also during a handshake or a health check that these need.
CALL: ContextVar[Call | None] = ContextVar("quorate_call", default=None)
