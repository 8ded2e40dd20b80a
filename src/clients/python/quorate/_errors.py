"""The errors that the package adds to those of redis-py."""

import redis


class UnknownOutcomeError(redis.RedisError):
    """The commands may or may not have run. `TXN STATUS` with `id` tells which. It is no `ConnectionError`, since those get retried.

    `id` is empty for a pipeline that takes several commits, of which only the first may have run, and if a plain client has lost its
    connection during the COMMIT of `run_transaction`.
    """

    def __init__(self, id: str, reason: str) -> None:
        super().__init__(id, reason)
        self.id = id

    def __str__(self) -> str:
        advice = f"ask TXN STATUS {self.id}" if self.id else "look at the keys"
        return f"the outcome is unknown; {advice} before you repeat a write. Last failure: {self.args[1]}"


class UnmetConditionError(redis.RedisError):
    """A condition of a transaction didn't hold, so nothing was written. It is no `WatchError`, since those get retried."""

    def __str__(self) -> str:
        return "a condition of the transaction doesn't hold, so nothing was written"


class EndedError(redis.ConnectionError):
    """The connection has ended, and the current request hasn't run. This is the only error that redis-py may retry."""


class NotEmittableError(redis.RedisError):
    """The command or job can't be part of a SQL transaction. Nothing was sent to PostgreSQL, so the transaction can go on."""
