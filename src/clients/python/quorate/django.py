"""A cache backend for Django, whose `get_or_set` is `get_or_load`. See docs/cache-loading.md."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from ._blocking import ConnectionPool, Redis
from ._django_sql import after_commits, may_have_written, queried_connections
from ._entries import PREFIX, Stamp, tags_of
from ._load import LEASE_SECONDS, SECONDS_MAX, Reader, Tags, Uncommitted, checked_tags, keep_tags, millis
from ._steps import Command, perform, run
from ._url import for_redis_py

__all__ = ["Cache"]

# Adds only to a plain value, and returns what the key holds then. The sum is read again because Lua would round it.
INCREMENT = """
local found = redis.call('GET', KEYS[1])
if not found or found:sub(1, #ARGV[2]) == ARGV[2] then return found end
redis.call('INCRBY', KEYS[1], ARGV[1])
return redis.call('GET', KEYS[1])
"""

# Django makes a backend for each thread, and under ASGI for each request. Those with the same settings share connections and loads.
_clients: list[tuple[object, Redis]] = []


def _imported(option: Any) -> Any:
    return import_string(option) if isinstance(option, str) else option


def _connect(location: Sequence[str], options: dict[str, Any]) -> Redis:
    if not location or not all(location):
        raise ImproperlyConfigured('LOCATION of the cache lacks a node: give a list such as ["redis://h1:7001", "redis://h2:7002"]')
    urls = [url if "://" in url else f"redis://{url}" for url in location]
    try:
        parsed = [for_redis_py(url, {}) for url in urls]
    except ValueError as error:
        raise ImproperlyConfigured(f"LOCATION of the cache is wrong: {error}") from None
    if any("://" in given and rest != parsed[0][0] for given, (rest, _) in zip(location[1:], parsed[1:], strict=True)):
        raise ImproperlyConfigured("the URLs in LOCATION of the cache differ in more than their nodes: give the further ones as host:port")
    further = [node for _, its in parsed[1:] for node in its["cluster"].given]
    options = {name: _imported(value) if name.endswith("_class") else value for name, value in options.items()}
    kind = options.pop("pool_class", ConnectionPool)
    if issubclass(kind, ConnectionPool):
        return Redis(connection_pool=kind.from_url(urls[0], nodes=further, **options))
    url, options = for_redis_py(urls[0], options | {"nodes": further})
    return Redis(connection_pool=kind.from_url(url, **options))


def _shared_client(location: Sequence[str], options: dict[str, Any]) -> Redis:
    """Needs no lock: of two threads that add a client at once, both take the first, and a client connects only when it is used."""
    settings = (location, options)
    if all(theirs != settings for theirs, _ in _clients):
        _clients.append((settings, _connect(location, options)))
    return next(client for theirs, client in _clients if theirs == settings)


class _Hit(NamedTuple):
    entry: bytes  # what the key holds
    value: bytes
    stamp: Stamp


class Cache(BaseCache):
    """Takes the settings of Django's `RedisCache`, but LOCATION lists nodes of one cluster. OPTIONS may have `lease` and `deadline`."""

    def __init__(self, server: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        serializer = _imported(options.pop("serializer", None)) or RedisSerializer
        self._serializer = serializer() if callable(serializer) else serializer
        self._lease_ms = millis("lease", options.pop("lease", LEASE_SECONDS))
        location = re.split(r"[;,]\s*(?=rediss?://)", server) if isinstance(server, str) else list(server)
        self.client = _shared_client(location, options)
        """The `quorate.Redis` of this cache. It adds no prefix, so `cache.client.delete(tag)` invalidates a tag."""

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> int | None:
        """Whole seconds, as in `RedisCache`. None is for ever, and 0 stores nothing."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(0, int(min(seconds, SECONDS_MAX)))

    def _ttl_ms(self, timeout: Any, tags: Sequence[bytes] = ()) -> int | None:
        """Tags expire, and outlive their values. So those get the longest time instead of none."""
        seconds = self.get_backend_timeout(timeout)
        if seconds is None:
            return SECONDS_MAX * 1000 if tags else None
        return seconds * 1000

    def _send(self, *command: bytes | str | int) -> Any:
        return perform(self.client, command)

    def _dumps(self, value: Any) -> bytes:
        return bytes(self.client.get_encoder().encode(self._serializer.dumps(value)))

    def _judge(self, entries: Sequence[bytes | None]) -> list[_Hit | None]:
        """Markers and invalidated values are misses. No token comes back, so one that is current now was so when its entry was read."""
        tags_of_each = [tags_of(entry) for entry in entries]
        names = list({tag for tags in tags_of_each for tag in tags})
        tokens = dict(zip(names, self._send("mget", *names), strict=True)) if names else {}
        hits: list[_Hit | None] = []
        for entry, tags in zip(entries, tags_of_each, strict=True):
            stamp = Stamp(tags, [tokens[tag] for tag in tags])
            value = stamp.value(entry)
            hits.append(None if entry is None or value is None else _Hit(entry, value, stamp))
        return hits

    def _look_up(self, name: str) -> _Hit | None:
        return self._judge([self._send("get", name)])[0]

    def _writing(self, name: str, entry: bytes, timeout: Any) -> Command:
        """The command that stores an entry. Its tags are made to outlive it."""
        tags = tags_of(entry)
        if (ttl_ms := self._ttl_ms(timeout, tags)) is None:
            return ("SET", name, entry)
        run(self.client, keep_tags(tags, ttl_ms + self._lease_ms))
        return ("SET", name, entry, "PX", ttl_ms) if ttl_ms else ("DEL", name)

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, tags: Tags = ()) -> Any:
        """One caller computes a missing value, which isn't stored if the key or a tag was deleted meanwhile. Tags get no prefix."""
        name = self.make_and_validate_key(key, version)
        names = checked_tags(self.client.get_encoder(), name, tags)

        def load() -> bytes:
            return self._dumps(default() if callable(default) else default)

        def load_for_all() -> bytes | Uncommitted:
            with queried_connections() as queried:
                value = load()  # also serializes, which evaluates a lazy QuerySet
            if writers := [connection for connection in queried if may_have_written(connection)]:
                return Uncommitted(value, lambda store: after_commits(writers, lambda: run(self.client, store)))
            return value

        if (ttl_ms := self._ttl_ms(timeout, names)) == 0:
            hit = self._look_up(name)
            return self._serializer.loads(hit.value if hit and hit.stamp.tags == names else load())
        return self._serializer.loads(run(self.client, Reader(self.client, name, names, ttl_ms, self._lease_ms).run(load_for_all)))

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        hit = self._look_up(self.make_and_validate_key(key, version))
        return self._serializer.loads(hit.value) if hit else default

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        by_name = {self.make_and_validate_key(key, version): key for key in keys}
        hits = self._judge(self._send("mget", *by_name)) if by_name else []
        return {key: self._serializer.loads(hit.value) for key, hit in zip(by_name.values(), hits, strict=True) if hit}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._look_up(self.make_and_validate_key(key, version)) is not None

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._send(*self._writing(self.make_and_validate_key(key, version), self._dumps(value), timeout))

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        with self.client.pipeline() as transaction:
            for key, value in data.items():
                transaction.execute_command(*self._writing(self.make_and_validate_key(key, version), self._dumps(value), timeout))
            transaction.execute()
        return []

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        if self._ttl_ms(timeout) == 0:
            return self._look_up(name) is None
        write, expected = self._writing(name, self._dumps(value), timeout), None
        while (found := self._send(*write, *(("NX",) if expected is None else ("IFEQ", expected)), "GET")) != expected:
            if self._judge([found])[0]:
                return False
            expected = found
        return True

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Writes the entry again, since an EXPIRE could hit a marker that has replaced it."""
        name = self.make_and_validate_key(key, version)
        if self._ttl_ms(timeout) == 0:
            return self._delete(name)
        while hit := self._look_up(name):
            if self._send(*self._writing(name, hit.entry, timeout), "IFEQ", hit.entry):
                return True
        return False

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Atomic. The value keeps its timeout and its tags."""
        name = self.make_and_validate_key(key, version)
        while hit := self._judge([self._send("EVAL", INCREMENT, 1, name, delta, PREFIX)])[0]:
            if not hit.stamp.tags:
                return int(hit.value)
            if type(number := self._serializer.loads(hit.value)) is not int or type(delta) is not int:
                raise TypeError(f"incr needs integers, but the key {key!r} has a {type(number).__name__} and delta is {delta!r}")
            entry = hit.stamp.entry(self._dumps(number + delta))
            if entry and self._send("SET", name, entry, "IFEQ", hit.entry, "KEEPTTL"):
                return number + delta
        raise ValueError(f"the cache has no key {key!r}")

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """The value keeps its tags."""
        old = self.version if version is None else version
        name = self.make_and_validate_key(key, old)
        if not (hit := self._look_up(name)):
            raise ValueError(f"the cache has no key {key!r}")
        self._send(*self._writing(self.make_and_validate_key(key, old + delta), hit.entry, DEFAULT_TIMEOUT))
        self._send("DEL", name)
        return old + delta

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._delete(self.make_and_validate_key(key, version))

    def _delete(self, name: str) -> bool:
        """A marker is deleted too, which revokes its lease, but it doesn't count as a value."""
        return self._judge([self._send("GETDEL", name)])[0] is not None

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        if names := [self.make_and_validate_key(key, version) for key in keys]:
            self._send("DEL", *names)

    def clear(self) -> None:
        """Empties the whole database, as `RedisCache` does."""
        self.client.flushdb()

    # Django builds these from `aget` and `aset`, which would lose the lease, the tags or the atomicity.

    async def aget_or_set(
        self,
        key: Any,
        default: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        tags: Tags = (),
    ) -> Any:
        """`default` is called in Django's thread for synchronous code, so it may use the ORM."""
        return await sync_to_async(self.get_or_set)(key, default, timeout, version, tags=tags)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr_version)(key, delta, version)
