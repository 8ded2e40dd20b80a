"""Runs a function between BEGIN and COMMIT.

The function gets a client of redis-py whose pool has one connection. That writes to the very socket which got the BEGIN, resumable or
plain, so none of the places where redis-py reconnects or retries can move a command out of the transaction.
"""

import asyncio
import contextlib
import itertools
import random
import re
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, NoReturn

import redis.asyncio
from redis.exceptions import ClusterDownError, TryAgainError

from ._errors import UnknownOutcomeError
from ._socket import Socket
from ._stream import Stream

TRIES = 100
CONFLICTS_WITHOUT_PAUSE = 10  # the server gives turns to a connection that loses repeatedly
CONFLICT_PAUSE_SECONDS = 0.02
PAUSE_STEP_SECONDS, PAUSE_SECONDS_MAX = 0.01, 0.2
REFUSED = {"COMMIT", "ROLLBACK", "RESET", "WATCH"}
NO_PINNED = "wrong number of arguments"  # from a node of 0.4.0, to which the transaction has then failed
UNKNOWN = re.compile(r"UNKNOWN ([0-9a-f]{32}-\d+) (.*)")  # from a node or the proxy, to a plain client
BORROWER = ("BEGIN",) if redis.VERSION[:2] < (5, 3) else ()  # `get_connection` needs a command's name at first, and warns of one later


class _Pool:
    """What redis-py needs of a pool."""

    def __init__(self, attempt: Any, real: Any) -> None:
        self.attempt = attempt
        self.connection_kwargs, self.get_encoder = real.connection_kwargs, real.get_encoder

    def get_connection(self, *_: object, **__: object) -> Any:
        return self.attempt

    def release(self, _: object) -> Any:
        pass


class _AsyncPool(_Pool):
    async def get_connection(self, *_: object, **__: object) -> Any:
        return self.attempt

    async def release(self, _: object) -> None:
        pass


class _NoRetry:
    def call_with_retry[T](self, call: Callable[[], T], *_: object, **__: object) -> T:
        return call()


class _Attempt:
    """One try. To the function's client, it is the connection."""

    retry = _NoRetry()
    is_resumable: bool

    def __init__(self, pooled: Any) -> None:
        self.real = getattr(pooled, "_conn", pooled)  # without the client-side cache, whose hits the transaction would not see
        self.is_open = True  # the server may have the transaction
        self.is_running = False  # the function may send commands
        self.is_committing = False
        self.broken: str | None = None  # why the connection must be closed
        self.setback: str | None = None  # why another try may succeed

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def should_reconnect(self) -> bool:
        return False

    def pack_commands(self, commands: Iterable[Sequence[Any]]) -> Any:
        self.require_running()
        commands = list(commands)
        for first, *_ in commands:
            name = (first.decode(errors="replace") if isinstance(first, bytes) else str(first)).strip().upper()
            if name in REFUSED:
                raise redis.RedisError(f"{name} is not allowed in run_transaction: return to commit, or raise an exception to roll back")
        return self.real.pack_commands(commands)

    def require_running(self) -> None:
        if not self.is_running:
            raise redis.RedisError("the transaction has ended: use its client only until the function returns")
        self.require_intact()

    def require_intact(self) -> None:
        if self.broken:
            raise redis.ConnectionError(self.broken)

    @contextlib.contextmanager
    def observing(self) -> Iterator[None]:
        """Notes what an error means for the try, since the function may hide it. After any but a reply, other replies may be unread."""
        try:
            yield
        except redis.ResponseError as error:
            if unknown := UNKNOWN.match(str(error)):
                self.lose(UnknownOutcomeError(unknown[1], unknown[2]))
            code = str(error).partition(" ")[0]
            if code in ("CONFLICT", "ABORTED", "TRYAGAIN", "CLUSTERDOWN") or isinstance(error, TryAgainError | ClusterDownError):
                self.setback = self.setback or code
            raise
        except BaseException as error:
            if self.broken:
                raise
            self.lose(error)

    def lose(self, error: BaseException) -> NoReturn:
        """Gives up the connection, and raises the error to report."""
        reason = error.args[1] if isinstance(error, UnknownOutcomeError) else str(error) or type(error).__name__
        self.broken = f"the transaction has failed, and nothing was committed: {reason}"
        # Only a resumable connection knows whether a request has run when it fails.
        if self.is_committing and not self.is_resumable and isinstance(error, redis.ConnectionError | redis.TimeoutError):
            raise UnknownOutcomeError("", reason) from error
        if self.is_committing or not isinstance(error, redis.ConnectionError | UnknownOutcomeError):
            raise error
        self.setback = "lost"
        raise redis.ConnectionError(self.broken) from None

    @contextlib.contextmanager
    def committing(self) -> Iterator[None]:
        """From here on, only the reply to COMMIT allows another try."""
        self.require_intact()
        self.is_committing, self.setback = True, None
        try:
            yield
        finally:
            self.is_open = self.broken is not None

    def pause(self, number: int, tries: int) -> float | None:
        """The seconds before the next try, or None if there is none."""
        if self.setback is None or number >= tries:
            return None
        if self.setback == "CONFLICT":
            return 0 if number <= CONFLICTS_WITHOUT_PAUSE else random.uniform(0, CONFLICT_PAUSE_SECONDS)
        return random.uniform(0, min(number * PAUSE_STEP_SECONDS, PAUSE_SECONDS_MAX))


def _check(client: Any, tries: int) -> None:
    if not hasattr(client, "connection_pool"):
        raise TypeError("run_transaction needs a client of one address or of Sentinel: the cluster port has no BEGIN")
    if isinstance(client.connection_pool, _Pool):
        raise TypeError("transactions can't be nested: go on with the client that the function has got")
    if isinstance(tries, bool) or not isinstance(tries, int) or tries < 1:
        raise ValueError(f"tries is {tries!r}: give a whole number, at least 1")


def _refuse_listening(*_: object, **__: object) -> NoReturn:
    raise redis.RedisError("a transaction can't subscribe or monitor: use the client that was given to run_transaction")


# For threads


class _BlockingAttempt(_Attempt):
    def __init__(self, pooled: Any) -> None:
        super().__init__(pooled)
        self.socket = self.real._sock
        self.is_resumable = isinstance(self.socket, Socket)
        self.lock = threading.Lock()  # held from a request to its last reply

    def send_command(self, *words: Any, **_: object) -> None:
        self.send_packed_command(self.pack_commands([words]))

    def send_packed_command(self, chunks: Iterable[bytes], check_health: bool = False) -> None:
        with self.observing():
            if self.socket is None:
                raise redis.ConnectionError("the client was closed")
            try:
                self.socket.sendall(b"".join(chunks))
            except TimeoutError as error:
                raise redis.TimeoutError("Timeout writing to socket") from error
            except OSError as error:
                raise redis.ConnectionError(f"Error while writing to socket: {error}") from error

    def read_response(self, *args: Any, **options: Any) -> Any:
        with self.observing():
            return self.real.read_response(*args, **options | {"disconnect_on_error": False})

    def disconnect(self, *_: object, **__: object) -> None:
        self.broken = self.broken or "the transaction's connection was closed, and nothing was committed"

    def ask(self, *words: str) -> None:
        with self.observing():
            self.send_packed_command(self.real.pack_command(*words))
            self.read_response()

    def begin(self) -> None:
        try:
            self.ask("BEGIN", "PINNED")
        except redis.ResponseError as error:
            if NO_PINNED not in str(error):
                raise
            self.ask("ROLLBACK")
            self.ask("BEGIN")

    def run[T](self, client: redis.Redis, function: Callable[[redis.Redis], T]) -> T:
        pool: Any = _Pool(self, client.connection_pool)
        handle = _Client(connection_pool=pool)
        handle.response_callbacks = client.response_callbacks
        self.begin()
        self.is_running = True
        try:
            result = function(handle)
        finally:
            self.is_running = False
        if isinstance(result, Awaitable):
            raise TypeError("the function is asynchronous: use quorate.asyncio.run_transaction")
        with self.lock, self.committing():
            self.ask("COMMIT")
        return result

    def roll_back(self) -> None:
        """If this fails, `is_open` stays, and the connection gets closed."""
        with self.lock, contextlib.suppress(redis.RedisError):
            if self.is_open and not self.broken:
                self.ask("ROLLBACK")
                self.is_open = False


class _Pipeline(redis.client.Pipeline):
    connection_pool: Any

    def execute(self, raise_on_error: bool = True) -> Any:
        attempt = self.connection_pool.attempt
        with attempt.lock:
            attempt.require_running()
            with attempt.observing():
                return super().execute(raise_on_error)


class _Client(redis.Redis):
    connection_pool: Any
    pubsub = monitor = _refuse_listening

    def execute_command(self, *args: Any, **options: Any) -> Any:
        attempt = self.connection_pool.attempt
        with attempt.lock:
            attempt.require_running()
            with attempt.observing():
                return super().execute_command(*args, **options)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> _Pipeline:
        """It is atomic without MULTI, which the server would refuse."""
        return _Pipeline(self.connection_pool, self.response_callbacks, False, shard_hint)


def run_transaction[T](client: redis.Redis, function: Callable[[redis.Redis], T], *, tries: int = TRIES) -> T:
    """Calls `function` with a client whose commands form one transaction, commits that, and returns the function's result.

    `client` is a `quorate.Redis` or a plain `redis.Redis`.

    An exception rolls the transaction back. After a conflict, a failover or a connection that was lost before COMMIT, the function is called
    again, up to `tries` times in all. After an `UnknownOutcomeError`, the transaction may have been committed.
    """
    if isinstance(client, redis.asyncio.Redis):
        raise TypeError("this client is for asyncio: use quorate.asyncio.run_transaction")
    _check(client, tries)
    pool: Any = client.connection_pool
    numbers = itertools.count(1)
    while True:
        pooled = pool.get_connection(*BORROWER)
        attempt = _BlockingAttempt(pooled)
        try:
            if attempt.socket is None:  # the pool's wait has outlasted the timeout for reads
                pooled.connect()
                attempt = _BlockingAttempt(pooled)
            while True:
                try:
                    return attempt.run(client, function)
                except Exception:
                    pause = attempt.pause(next(numbers), tries)
                    attempt.roll_back()
                    if pause is None:
                        raise
                time.sleep(pause)
                if attempt.is_open:
                    break
                attempt = _BlockingAttempt(pooled)
        finally:
            if attempt.is_open:
                pooled.disconnect()
            pool.release(pooled)


# For asyncio


class _AsyncAttempt(_Attempt):
    def __init__(self, pooled: Any) -> None:
        super().__init__(pooled)
        self.stream = self.real._writer
        self.is_resumable = isinstance(self.stream, Stream)
        self.lock = asyncio.Lock()  # held from a request to its last reply

    async def send_command(self, *words: Any, **_: object) -> None:
        await self.send_packed_command(self.pack_commands([words]))

    async def send_packed_command(self, chunks: Iterable[bytes], check_health: bool = False) -> None:
        with self.observing():
            if self.stream is None:
                raise redis.ConnectionError("the client was closed")
            data = b"".join(chunks)
            if self.is_resumable:
                await self.stream.admit(data)
            elif self.stream.is_closing():
                raise redis.ConnectionError("the connection was closed")
            self.stream.writelines([data])

    async def read_response(self, *args: Any, **options: Any) -> Any:
        with self.observing():
            return await self.real.read_response(*args, **options | {"disconnect_on_error": False})

    async def disconnect(self, *_: object, **__: object) -> None:
        self.broken = self.broken or "the transaction's connection was closed, and nothing was committed"

    async def ask(self, *words: str) -> None:
        with self.observing():
            await self.send_packed_command(self.real.pack_command(*words))
            await self.read_response()

    async def begin(self) -> None:
        try:
            await self.ask("BEGIN", "PINNED")
        except redis.ResponseError as error:
            if NO_PINNED not in str(error):
                raise
            await self.ask("ROLLBACK")
            await self.ask("BEGIN")

    async def run[T](self, client: redis.asyncio.Redis, function: Callable[[redis.asyncio.Redis], Awaitable[T]]) -> T:
        pool: Any = _AsyncPool(self, client.connection_pool)
        handle = _AsyncClient(connection_pool=pool)
        handle.response_callbacks = client.response_callbacks
        await self.begin()
        self.is_running = True
        try:
            result = await function(handle)
        finally:
            self.is_running = False
        async with self.lock:
            with self.committing():
                await self.ask("COMMIT")
        return result

    async def roll_back(self) -> None:
        """If this fails, `is_open` stays, and the connection gets closed."""
        async with self.lock:
            if self.is_open and not self.broken:
                with contextlib.suppress(redis.RedisError):
                    await self.ask("ROLLBACK")
                    self.is_open = False


class _AsyncPipeline(redis.asyncio.client.Pipeline):
    connection_pool: Any

    async def execute(self, raise_on_error: bool = True) -> Any:
        attempt = self.connection_pool.attempt
        async with attempt.lock:
            attempt.require_running()
            with attempt.observing():
                return await super().execute(raise_on_error)


class _AsyncClient(redis.asyncio.Redis):
    connection_pool: Any
    pubsub = monitor = _refuse_listening

    async def execute_command(self, *args: Any, **options: Any) -> Any:
        attempt = self.connection_pool.attempt
        async with attempt.lock:
            attempt.require_running()
            with attempt.observing():
                return await super().execute_command(*args, **options)

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> _AsyncPipeline:
        """It is atomic without MULTI, which the server would refuse."""
        return _AsyncPipeline(self.connection_pool, self.response_callbacks, False, shard_hint)


async def run_transaction_async[T](client: redis.asyncio.Redis, function: Callable[[redis.asyncio.Redis], Awaitable[T]], *, tries: int = TRIES) -> T:
    """As `quorate.run_transaction`. A task that is cancelled closes its connection, which rolls back unless COMMIT was sent already."""
    if isinstance(client, redis.Redis):
        raise TypeError("this client is not for asyncio: use quorate.run_transaction")
    _check(client, tries)
    pool: Any = client.connection_pool
    numbers = itertools.count(1)
    while True:
        pooled = await pool.get_connection(*BORROWER)
        attempt = _AsyncAttempt(pooled)
        try:
            if attempt.stream is None:  # the pool's wait has outlasted the timeout for reads
                await pooled.connect()
                attempt = _AsyncAttempt(pooled)
            while True:
                try:
                    return await attempt.run(client, function)
                except Exception:
                    pause = attempt.pause(next(numbers), tries)
                    await attempt.roll_back()
                    if pause is None:
                        raise
                await asyncio.sleep(pause)
                if attempt.is_open:
                    break
                attempt = _AsyncAttempt(pooled)
        finally:
            if attempt.is_open:
                await pooled.disconnect(nowait=True)
            await pool.release(pooled)
