"""Pipelines whose EXEC takes conditions."""

from typing import Any, Literal, Self

import redis.asyncio
from redis.typing import EncodableT, KeyT

from ._errors import UnmetConditionError
from ._wire import message

MULTI, EXEC = message(b"MULTI"), message(b"EXEC")
TAKES_VALUE = {"NX": False, "XX": False, "IFEQ": True, "IFNE": True}


class _Conditional:
    """Stands for a connection while redis-py runs a transaction on it, and gives the conditions to its EXEC."""

    def __init__(self, real: Any, conditions: tuple[EncodableT, ...]) -> None:
        self.real, self.exec = real, b"".join(real.pack_command("EXEC", *conditions))

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def send_packed_command(self, chunks: Any, *args: Any, **options: Any) -> Any:
        request = b"".join(chunks)
        if request.startswith(MULTI):
            if not request.endswith(EXEC):
                raise redis.RedisError(f"conditions don't work with redis-py {redis.__version__}, which sends a transaction in pieces")
            request = request.removesuffix(EXEC) + self.exec
        return self.real.send_packed_command([request], *args, **options)


class _Requirements:
    _conditions: tuple[EncodableT, ...] = ()
    explicit_transaction: bool
    command_stack: Any

    def require(self, test: Literal["NX", "XX", "IFEQ", "IFNE"], key: KeyT, value: EncodableT | None = None) -> Self:
        """Makes the next `execute` raise `UnmetConditionError` and write nothing, unless this holds at its commit.

        NX: the key is absent. XX: it exists. IFEQ: it is a string with this value. IFNE: it is absent, or a string with another value.
        """
        if TAKES_VALUE.get(test) != (value is not None):
            raise redis.DataError(f"{test!r} is no such condition: give NX or XX with a key, or IFEQ or IFNE with a key and a value")
        self._conditions += (test, key) if value is None else (test, key, value)
        return self

    def _prepare(self, is_transaction: object, raise_on_error: object) -> int:
        """Returns how many replies are the caller's."""
        if isinstance(raise_on_error, str | bytes | list | tuple | dict):
            raise TypeError("execute takes no conditions: call require before it")
        count = len(self.command_stack)
        if self._conditions and not (is_transaction or self.explicit_transaction):
            raise redis.RedisError("conditions need a transaction: leave out transaction=False, or call multi")
        if self._conditions and not count:  # redis-py would send nothing
            self.command_stack.append((("PING",), {}))
        return count

    def _conditional(self, connection: Any) -> Any:
        return _Conditional(connection, self._conditions) if self._conditions else connection


class Pipeline(_Requirements, redis.client.Pipeline):
    """A pipeline of redis-py with `require`."""

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        count = self._prepare(self.transaction, raise_on_error)
        conditions, has_watched = self._conditions, self.watching
        try:
            replies = super().execute(raise_on_error)
        except redis.WatchError:
            if not conditions:
                raise
            if not has_watched:
                raise UnmetConditionError from None
            # EXEC doesn't tell why it has failed, and programs repeat a transaction after WatchError. So ask for the conditions alone.
            self._conditions = conditions
            self.multi()
            self.execute()
            raise
        return replies[:count] if conditions else replies

    def _execute_transaction(self, connection: Any, *args: Any, **options: Any) -> Any:
        return super()._execute_transaction(self._conditional(connection), *args, **options)

    def reset(self) -> Any:
        self._conditions = ()
        super().reset()


class AsyncPipeline(_Requirements, redis.asyncio.client.Pipeline):  # type: ignore[misc]
    """A pipeline of redis-py for asyncio with `require`."""

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        count = self._prepare(self.is_transaction, raise_on_error)
        conditions, has_watched = self._conditions, self.watching
        try:
            replies = await super().execute(raise_on_error)
        except redis.WatchError:
            if not conditions:
                raise
            if not has_watched:
                raise UnmetConditionError from None
            self._conditions = conditions
            self.multi()
            await self.execute()
            raise
        return replies[:count] if conditions else replies

    async def _execute_transaction(self, connection: Any, *args: Any, **options: Any) -> Any:
        return await super()._execute_transaction(self._conditional(connection), *args, **options)

    async def reset(self) -> Any:
        self._conditions = ()
        await super().reset()
