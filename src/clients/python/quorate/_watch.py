"""WATCH holds for one socket, but redis-py connects again if a pipeline goes on after an error."""

import redis

from ._session import END_OF_WATCH, WATCH

MULTI, EXEC = b"*1\r\n$5\r\nMULTI\r\n", b"*1\r\n$4\r\nEXEC\r\n"


class Watch:
    """One for a connection of redis-py, across its sockets."""

    def __init__(self) -> None:
        self.socket: object = None  # the one that has got the first WATCH

    def admit(self, request: bytes, socket: object) -> None:
        """Refuses a transaction whose keys another socket has watched. `socket` is None if a new one is needed."""
        if self.socket is None:
            return
        runs = request.endswith(EXEC) or (request.startswith(MULTI) and request != MULTI)
        if runs or request.endswith(END_OF_WATCH):
            watcher, self.socket = self.socket, None
            if runs and watcher is not socket:
                raise redis.ConnectionError("the connection has ended after WATCH, and the transaction has not run")

    def note_sent(self, request: bytes, socket: object) -> None:
        if self.socket is None and request.find(WATCH, 0, 24) > 0 and not request.endswith(END_OF_WATCH):
            self.socket = socket
