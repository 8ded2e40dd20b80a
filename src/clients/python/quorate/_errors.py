"""The errors that the package adds to those of redis-py."""

import redis


class UnknownOutcomeError(redis.RedisError):
    """The commands may or may not have run. `TXN STATUS` with `id` tells which. It is no `ConnectionError`, since those get retried."""

    def __init__(self, id: str, reason: str) -> None:
        super().__init__(id, reason)
        self.id = id

    def __str__(self) -> str:
        return f"the outcome is unknown; ask TXN STATUS {self.id} before you repeat a write. Last failure: {self.args[1]}"


class EndedError(redis.ConnectionError):
    """The connection has ended, and the current request hasn't run. This is the only error that redis-py may retry."""


class NotEmittableError(redis.RedisError):
    """The command or job can't be part of a SQL transaction. Nothing was sent to PostgreSQL, so the transaction can go on."""
