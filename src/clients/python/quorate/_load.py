"""Fills a missing key under a lease. docs/cache-loading.md has the protocol, which the clients for JavaScript and Rust share."""

import asyncio
import concurrent.futures
import logging
import random
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

import redis.asyncio
from redis.exceptions import OutOfMemoryError

from ._entries import NOTHING, TOKEN_PREFIX, Stamp, random_digits
from ._flights import FLIGHTS, Answer, Flight, Load, tick
from ._steps import Steps, Wait, run, run_async

GRACE_MS = 600_000  # a marker outlives its lease by this, so that a slow loader can still store
NOTHING_MS = 2000  # for how long waiters can learn that a loader has found nothing
LEASES_MAX = 3  # a reader waits for no more than these
PAUSE_MS_MIN, PAUSE_MS_MAX = 4, 100
FOLLOW_SECONDS = 1.0  # a caller that waits for a flight reads the key this often, since somebody else may fill it
LEASE_SECONDS = 10
SECONDS_MAX = 10 * 365 * 24 * 60 * 60

type Loaded = bytes | str | int | float | None
type Tags = Iterable[bytes | str]


class Uncommitted(NamedTuple):
    """A loader's result that a rollback would make wrong. Only its own caller gets it."""

    value: bytes
    on_commit: Callable[[Steps[None]], None]  # takes the steps that store it


def millis(name: str, seconds: object) -> int:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0.001 <= seconds <= SECONDS_MAX:
        raise ValueError(f"{name} of get_or_load is {seconds!r}: give a number of seconds, from 0.001 to ten years")
    return round(seconds * 1000)


def checked_tags(encoder: Any, key: bytes | str, tags: Tags) -> tuple[bytes, ...]:
    """Sorted and without repeats, so that all callers make the same stamp."""
    given = None if isinstance(tags, bytes | str) or not isinstance(tags, Iterable) else list(tags)
    if given is None or not all(isinstance(tag, bytes | str) for tag in given):
        raise TypeError(f"tags is {given or tags!r}: give a list of key names")
    names = {encoder.encode(tag) for tag in given}
    if encoder.encode(key) in names:
        raise ValueError(f"tags has the key {key!r} itself: leave it out, since a DEL of the key invalidates the value anyway")
    return tuple(sorted(names))


def keep_tags(tags: Sequence[bytes], ms: int) -> Steps[None]:
    """Makes tags last for `ms`. They get twice that, so that few of the loads write to a popular tag."""
    left = (yield [("PTTL", tag) for tag in tags]) if tags else []
    if short := [tag for tag, its_ms in zip(tags, left, strict=True) if 0 <= its_ms < ms]:
        yield [("PEXPIRE", tag, 2 * ms, "GT") for tag in short]


class Reader:
    """One call, without I/O. Without `ttl_ms`, the value doesn't expire, which is not for tagged ones."""

    def __init__(self, client: Any, key: bytes | str, tags: Tags, ttl_ms: int | None, lease_ms: int, is_async: bool = False) -> None:
        self._client, self._encoder, self._is_async = client, client.get_encoder(), is_async
        self._key, self._tags = bytes(self._encoder.encode(key)), checked_tags(self._encoder, key, tags)
        self._ttl, self._lease = ttl_ms, lease_ms
        self._tag_ms = (ttl_ms or 0) + lease_ms + GRACE_MS
        self._end = time.monotonic() + LEASES_MAX * lease_ms / 1000
        self._began = self._as_of = tick()  # the latter precedes the last read
        self._stamp = Stamp()
        self._awaited: bytes | None = None  # the marker in the last reply
        self._marker: bytes | None = None  # ours, while it may be in the key
        self._is_shared = True

    def run(self, load: Callable[[], Any]) -> Steps[Any]:
        value = (yield from self._read_or_share(load)).value
        return None if value is None else self._encoder.decode(value)

    def _read_or_share(self, load: Callable[[], Any]) -> Steps[Answer]:
        followed: set[Flight] = set()
        lease = self._lease / 1000
        while (answer := self._judge(found := (yield from self._read()))) is None:
            own = self._new_flight()
            if (flight := FLIGHTS.join(own, self._began, self._awaited)) is own:
                return (yield from self._lead(own, found, load))
            followed.add(flight)
            # One lease more than a leader waits, since that then loads for all. A loader that asks for its own key can't wait for itself.
            left = self._end + lease - time.monotonic()
            if left <= 0 or len(followed) > LEASES_MAX or flight.leader == own.leader:
                return (yield from self._load(own, load))
            is_current = flight.has_lease(self._awaited)
            yield Wait(min(left, FOLLOW_SECONDS, flight.load.overdue_at - time.monotonic() if flight.load else lease), flight.outcome)
            shared: Answer | None = flight.outcome.result() if flight.outcome.done() else None
            if shared and (is_current or shared.as_of > self._began):
                return shared
        return answer

    def _new_flight(self) -> Flight:
        """Clients share it only if they share their connections, and so the cluster, the database and the user."""
        client = self._client  # a `RedisCluster` has neither of these attributes
        connections = getattr(client, "connection", None) or getattr(client, "connection_pool", client)
        name = (id(connections), self._key, self._tags, self._lease)
        seconds = (LEASES_MAX + 1) * self._lease / 1000
        if self._is_async:
            loop = asyncio.get_running_loop()
            return Flight((name, loop), asyncio.current_task(), loop.create_future(), seconds)
        return Flight(name, threading.get_ident(), concurrent.futures.Future(), seconds)

    def _read(self) -> Steps[bytes | None]:
        """In lower case, the commands bypass redis-py's client-side cache, which hears of invalidations late."""
        self._as_of = tick()
        replies: list[bytes | None] = (yield ("mget", self._key, *self._tags)) if self._tags else [(yield ("get", self._key))]
        self._stamp = Stamp(self._tags, replies[1:])
        return replies[0]

    def _judge(self, found: bytes | None) -> Answer | None:
        """The answer, if the key has a value, or says that a loader has found nothing since the last look."""
        if (value := self._stamp.value(found)) is not None:
            return Answer(value, self._as_of)
        before, marker = self._awaited, self._stamp.marker(found)
        self._awaited = marker
        return Answer(None, self._as_of) if before and marker and marker.startswith(before) and NOTHING in marker[len(before) :] else None

    def _lead(self, flight: Flight, found: bytes | None, load: Callable[[], Any]) -> Steps[Answer]:
        answer = None
        try:
            try:
                answer = yield from self._wait_or_lease(found)
            except OutOfMemoryError:
                self._marker = None
            answer = answer or (yield from self._load(flight, load))
            return answer
        except GeneratorExit:
            self._marker = None  # nobody is left to send the release
            raise
        finally:
            try:
                if self._marker:
                    yield from self._release(self._marker, found_nothing=answer is not None and answer.value is None)
            finally:
                FLIGHTS.end(flight, answer if self._is_shared else None)

    def _wait_or_lease(self, found: bytes | None) -> Steps[Answer | None]:
        """Returns None if the caller has to load the value, with or without the lease."""
        pause = PAUSE_MS_MIN
        seen: set[bytes | None] = {None}
        while (answer := self._judge(found)) is None:
            seen.add(found)
            if len(seen) - 1 > LEASES_MAX:
                return None
            if not self._awaited or (yield ("PTTL", self._key)) <= GRACE_MS:
                found = yield from self._take(found)
                if self._marker:
                    return None
                if self._tags and not self._stamp.marker(found):  # it may have newer tokens than ours
                    seen.add(found)
                    found = yield from self._read()
            elif time.monotonic() >= self._end:
                return None
            else:
                yield Wait(random.uniform(pause / 2, pause) / 1000)
                pause = min(2 * pause, PAUSE_MS_MAX)
                found = yield from self._read()
        return answer

    def _take(self, old: bytes | None) -> Steps[bytes | None]:
        """Takes the lease if the key still holds `old`. Returns what it held."""
        yield from self._create_tags()
        self._marker = self._stamp.next_marker(old)
        condition = ("NX",) if old is None else ("IFEQ", old)
        found: bytes | None = yield ("SET", self._key, self._marker, *condition, "GET", "PX", self._lease + GRACE_MS)
        if found not in (old, self._marker):  # a command that was sent again meets its own marker
            self._marker = None
        return found

    def _create_tags(self) -> Steps[None]:
        tokens = dict(zip(self._tags, self._stamp.tokens, strict=True))
        if new := {tag: TOKEN_PREFIX + random_digits() for tag, token in tokens.items() if token is None}:
            held = yield [("SET", tag, token, "NX", "GET", "PX", 2 * self._tag_ms) for tag, token in new.items()]
            tokens |= {tag: new[tag] if other is None else other for tag, other in zip(new, held, strict=True)}
            self._stamp = Stamp(self._tags, list(tokens.values()))

    def _load(self, flight: Flight, load: Callable[[], Any]) -> Steps[Answer]:
        if self._marker:
            yield from keep_tags(self._tags, self._tag_ms)
        flight.load = Load(began := tick(), self._marker, time.monotonic() + self._lease / 1000)
        if (loaded := (yield partial(load))) is None:
            return Answer(None, began)
        self._is_shared = not isinstance(loaded, Uncommitted)
        value = bytes(self._encoder.encode(loaded if self._is_shared else loaded.value))
        self._encoder.decode(value)  # what the client can't read must not be stored
        if self._marker and (entry := self._stamp.entry(value)) is not None:
            yield from self._store(self._marker, entry) if self._is_shared else self._store_later(self._marker, entry, loaded)
        return Answer(value, began)

    def _store_later(self, marker: bytes, entry: bytes, loaded: Uncommitted) -> Steps[None]:
        """Ends the lease, since nothing reports a rollback. The marker stays, so the commit notices an invalidation like a slow loader."""
        try:
            yield ("SET", self._key, marker, "IFEQ", marker, "PX", GRACE_MS)
        except OutOfMemoryError:
            return
        self._marker = None
        loaded.on_commit(self._store(marker, entry))

    def _store(self, marker: bytes, entry: bytes) -> Steps[None]:
        while True:
            try:
                found = yield ("SET", self._key, entry, "IFEQ", marker, "GET", *(("PX", self._ttl) if self._ttl else ()))
            except OutOfMemoryError:
                return
            # Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
            if found is None or found == marker or not found.startswith(marker):
                self._marker = None
                return
            marker = found

    def _release(self, marker: bytes, found_nothing: bool) -> Steps[None]:
        note = ("SET", self._key, marker + NOTHING, "IFEQ", marker, "PX", NOTHING_MS)
        try:
            yield note if found_nothing else ("DELIFEQ", self._key, marker)
        except redis.RedisError as error:  # must not hide the loader's result
            if found_nothing and isinstance(error, OutOfMemoryError):
                yield from self._release(marker, found_nothing=False)
            else:
                logging.getLogger("quorate").warning("get_or_load could not release a lease, so readers wait until it ends: %s", error)


def get_or_load(
    client: redis.Redis,
    key: bytes | str,
    load: Callable[[], Loaded],
    *,
    ttl: float,
    lease: float = LEASE_SECONDS,
    tags: Tags = (),
) -> Any:
    """Returns the key's value, in the type of `client.get`. If it is missing, one reader calls `load` and caches it for `ttl` seconds.

    The other readers wait, and one of them takes over after `lease` seconds. `tags` are names of keys, and a DEL of one invalidates the
    value. The result is returned but not cached if it is None, if it was invalidated during the load, or if the cluster is out of memory.
    """
    if isinstance(client, redis.asyncio.Redis):
        raise TypeError("this client is for asyncio: use quorate.asyncio.get_or_load")
    return run(client, Reader(client, key, tags, millis("ttl", ttl), millis("lease", lease)).run(load))


async def get_or_load_async(
    client: redis.asyncio.Redis,
    key: bytes | str,
    load: Callable[[], Awaitable[Loaded]],
    *,
    ttl: float,
    lease: float = LEASE_SECONDS,
    tags: Tags = (),
) -> Any:
    """As `quorate.get_or_load`. A task that is cancelled releases its lease, and another caller loads."""
    if isinstance(client, redis.Redis):
        raise TypeError("this client is not for asyncio: use quorate.get_or_load")
    return await run_async(client, Reader(client, key, tags, millis("ttl", ttl), millis("lease", lease), is_async=True).run(load))
