"""Fills a missing key under a lease. docs/cache-loading.md has the protocol, which the clients for JavaScript and Rust share."""

import asyncio
import logging
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeAlias

import redis.asyncio
from redis.client import NEVER_DECODE
from redis.exceptions import OutOfMemoryError

PREFIX = b"\0quorate-lease:"
GRACE_MS = 600_000  # a marker outlives its lease by this, so that a slow loader can still store
MARKER_BYTES_MAX = 4096
LEASES_MAX = 3  # a reader waits for no more than these
PAUSE_MS_MIN, PAUSE_MS_MAX = 4, 100
SECONDS_MAX = 10 * 365 * 24 * 60 * 60
RAW_REPLY: dict[str, Any] = {NEVER_DECODE: True, "get": True}

Loaded: TypeAlias = bytes | str | int | float | None
Step: TypeAlias = tuple[bytes | str | int, ...] | float | None  # send a command, sleep for some seconds, or call the loader


def millis(name: str, seconds: object) -> int:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0.001 <= seconds <= SECONDS_MAX:
        raise ValueError(f"{name} of get_or_load is {seconds!r}: give a number of seconds, from 0.001 to ten years")
    return round(seconds * 1000)


class Reader:
    """One call, without I/O: it yields steps, and gets their results or exceptions."""

    def __init__(self, encoder: Any, key: bytes | str, ttl: float, lease: float) -> None:
        self._encoder, self._key = encoder, key
        self._ttl, self._lease = millis("ttl", ttl), millis("lease", lease)
        self._marker: bytes | None = None  # ours, while it may be in the key

    def run(self) -> Generator[Step, Any, Any]:
        try:
            if (value := (yield from self._read_or_lease())) is not None:
                return self._encoder.decode(value)
            if (loaded := (yield None)) is None:
                return None
            value = bytes(self._encoder.encode(loaded))
            result = self._encoder.decode(value)
            if self._marker and not value.startswith(PREFIX):
                yield from self._store(self._marker, value)
            return result
        except GeneratorExit:
            self._marker = None  # nobody is left to send the release
            raise
        finally:
            if self._marker:
                try:
                    yield ("DELIFEQ", self._key, self._marker)
                except redis.RedisError as error:  # must not hide the loader's result
                    logging.getLogger("quorate").warning("get_or_load could not release a lease, so readers wait until it ends: %s", error)

    def _read_or_lease(self) -> Generator[Step, Any, bytes | None]:
        """Returns the cached value, or None if the caller has to load it, with or without the lease."""
        get = ("get", self._key)  # in lower case, it bypasses redis-py's client-side cache, which hears of invalidations late
        found: bytes | None = yield get
        end, pause = time.monotonic() + LEASES_MAX * self._lease / 1000, PAUSE_MS_MIN
        seen: set[bytes] = set()
        while found is None or found.startswith(PREFIX):
            if found:
                seen.add(found)
            if len(seen) > LEASES_MAX:
                return None
            if found is None or (yield ("PTTL", self._key)) <= GRACE_MS:
                try:
                    found = yield from self._take(found)
                except OutOfMemoryError:
                    self._marker = None
                    return None
                if self._marker:
                    return None
            elif time.monotonic() >= end:
                return None
            else:
                yield random.uniform(pause / 2, pause) / 1000
                pause = min(2 * pause, PAUSE_MS_MAX)
                found = yield get
        return found

    def _take(self, old: bytes | None) -> Generator[Step, Any, bytes | None]:
        """Takes the lease if the key still holds `old`. Returns what it held."""
        self._marker = (old if old and len(old) < MARKER_BYTES_MAX else PREFIX) + secrets.token_hex(16).encode()
        condition = ("IFEQ", old) if old else ("NX",)
        found: bytes | None = yield ("SET", self._key, self._marker, *condition, "GET", "PX", self._lease + GRACE_MS)
        if found not in (old, self._marker):  # a command that was sent again meets its own marker
            self._marker = None
        return found

    def _store(self, marker: bytes, value: bytes) -> Generator[Step, Any, None]:
        while True:
            try:
                found = yield ("SET", self._key, value, "IFEQ", marker, "GET", "PX", self._ttl)
            except OutOfMemoryError:
                return
            # Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
            if found is None or found == marker or not found.startswith(marker):
                self._marker = None
                return
            marker = found


def get_or_load(client: redis.Redis, key: bytes | str, load: Callable[[], Loaded], *, ttl: float, lease: float = 10) -> Any:
    """Returns the key's value, in the type of `client.get`. If it is missing, one reader calls `load` and caches the result for `ttl` seconds.

    The other readers wait, and one of them takes over after `lease` seconds. The result is returned but not cached if it is None, if the key
    was deleted or written during the load, or if the cluster is out of memory.
    """
    if isinstance(client, redis.asyncio.Redis):
        raise TypeError("this client is for asyncio: use quorate.asyncio.get_or_load")
    steps = Reader(client.get_encoder(), key, ttl, lease).run()
    resume: Callable[[Any], Step] = steps.send
    result: object = None
    while True:
        try:
            step = resume(result)
        except StopIteration as done:
            return done.value
        resume, result = steps.send, None
        try:
            if step is None:
                result = load()
            elif isinstance(step, tuple):
                result = client.execute_command(*step, **RAW_REPLY)
            else:
                time.sleep(step)
        except BaseException as error:  # noqa: BLE001, since the reader raises it again after the release
            resume, result = steps.throw, error


async def get_or_load_async(client: redis.asyncio.Redis, key: bytes | str, load: Callable[[], Awaitable[Loaded]], *, ttl: float, lease: float = 10) -> Any:
    """As `quorate.get_or_load`. A task that is cancelled releases its lease."""
    if isinstance(client, redis.Redis):
        raise TypeError("this client is not for asyncio: use quorate.get_or_load")
    steps = Reader(client.get_encoder(), key, ttl, lease).run()
    resume: Callable[[Any], Step] = steps.send
    result: object = None
    while True:
        try:
            step = resume(result)
        except StopIteration as done:
            return done.value
        resume, result = steps.send, None
        try:
            if step is None:
                result = await load()
            elif isinstance(step, tuple):
                result = await client.execute_command(*step, **RAW_REPLY)
            else:
                await asyncio.sleep(step)
        except BaseException as error:  # noqa: BLE001, as above
            resume, result = steps.throw, error
