"""The client for threads."""

import socket
import threading
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any, ClassVar, cast

import redis
from redis.retry import Retry

from ._abandon import Route
from ._call import CALL, Call
from ._cluster import DEADLINE_SECONDS, Cluster, split
from ._conditions import Pipeline
from ._errors import EndedError
from ._options import fixed_options, patience, read_timeout, refuse_unwatch
from ._pool import adapt, call_of_stand_in, no_slot, note_loan, seconds_for_slot
from ._slots import Slots
from ._socket import Socket
from ._url import for_redis_py
from ._watch import Watch


def _dial(kind: Any, options: dict[str, Any], address: str, seconds: float) -> socket.socket:
    """By a plain connection of redis-py, since an abandoned step outlives its own."""
    host, port = split(address)
    own = {"host": host, "port": port, "socket_timeout": seconds, "socket_connect_timeout": seconds}
    tcp: socket.socket = kind(**options | own)._connect()
    return tcp


class Connection(redis.Connection):
    _sock: Any

    def __init__(self, cluster: Cluster, **options: Any) -> None:
        super().__init__(**options | fixed_options(Retry))
        kind = redis.SSLConnection if isinstance(self, redis.SSLConnection) else redis.Connection
        for_tcp = {name: value for name, value in options.items() if name.startswith(("socket_", "ssl_"))}
        self._route = Route(cluster, partial(_dial, kind, for_tcp))
        self._read_timeout, self._own_retry = read_timeout(options), options.get("retry")
        self.waited = 0.0  # for the pool, on behalf of the next request
        self.is_idle = False  # in a pool
        self.watch = Watch()
        self.take_place: Callable[[], None] | None = None  # of a stand-in

    def _connect(self) -> Socket:
        if self.take_place:
            self.take_place()
        resumable = Socket(self._route, cache(partial(patience, self._own_retry)))
        try:
            resumable.wait(0)
        except BaseException:
            resumable.close()
            raise
        return resumable

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        request = b"".join(command)  # one step for a whole pipeline
        self.watch.admit(request, self._sock)
        if not self._sock:
            refuse_unwatch(request)
        token = CALL.set(CALL.get() or Call(request, self._read_timeout, self.waited))
        self.waited = 0.0
        try:
            super().send_packed_command([request], check_health)
            self.watch.note_sent(request, self._sock)
        finally:
            CALL.reset(token)

    def read_response(self, *args: Any, **options: Any) -> Any:
        resumable = self._sock
        try:
            return super().read_response(*args, **options)
        except (ValueError, AttributeError) as error:
            # Before redis-py 8, the parser trips over its closed buffer if another thread has disconnected.
            if resumable and resumable.session.error and isinstance(error.__context__, redis.RedisError):
                raise error.__context__ from None
            raise

    def can_read(self, timeout: float | None = 0) -> bool:
        """The parser for hiredis would poll a descriptor, which is also readable for frames without data."""
        if not self._sock:
            self.connect()
        parser: Any = self._parser
        resumable, hiredis, buffer = self._sock, getattr(parser, "_reader", None), parser._buffer
        if not resumable or not (hiredis or hasattr(buffer, "unread_bytes")):
            raise redis.ConnectionError("the client was closed")
        call = CALL.get()
        if not call and self.is_idle:  # a hit in the client-side cache looks for invalidations here
            call = Call(b"", self._read_timeout)
        if call and resumable.session.is_replaced:
            raise EndedError("another cluster has replaced that of this connection; connect again")
        return bool(hiredis.has_data() if hiredis else buffer.unread_bytes()) or resumable.wait(timeout, call)


class SSLConnection(Connection, redis.SSLConnection):
    pass


class ConnectionPool(redis.ConnectionPool):
    """A pool of resumable connections, for frameworks that make their own client. It takes the arguments of `quorate.Redis`."""

    _CLASSES: ClassVar = {redis.Connection: Connection, redis.SSLConnection: SSLConnection}

    def __init__(self, *args: Any, nodes: Iterable[str] | None = None, deadline: float = DEADLINE_SECONDS, **options: Any) -> None:
        super().__init__(*args, **options)
        adapt(self, nodes, deadline, ConnectionPool)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Any:
        url, options = for_redis_py(url, options)
        return super().from_url(url, **options)

    def reset(self) -> None:
        self._slots = Slots()
        super().reset()

    def get_connection(self, *args: Any, **options: Any) -> Any:
        call, get = Call(b"", read_timeout(self.connection_kwargs)), partial(super().get_connection, *args, **options)
        try:
            connection = self._borrow(get, call)
        except redis.TimeoutError as error:
            connection = self.connection_class(**self.connection_kwargs)
            connection.take_place = partial(self._seat, connection, get, error)
            self._slots.stand_ins[connection] = None
        note_loan(connection, call)
        return connection

    def release(self, connection: Any) -> None:
        self._checkpid()
        slots = self._slots
        if connection in slots.stand_ins:
            connection.take_place = None
            connection.disconnect()
            if not (connection := slots.stand_ins.pop(connection)):
                return
        has_slot = connection in slots.lent
        slots.lent.discard(connection)
        getattr(connection, "_conn", connection).is_idle = True
        try:
            super().release(connection)
        finally:
            if has_slot:
                slots.free()

    def disconnect(self, inuse_connections: bool = True) -> None:
        if inuse_connections:
            super().disconnect()  # a `BlockingConnectionPool` of older versions takes no argument
            for connection in list(self._slots.stand_ins):
                connection.disconnect()
        else:
            super().disconnect(inuse_connections)

    def _borrow(self, get: Callable[[], Any], call: Call) -> Any:
        self._checkpid()
        slots = self._slots
        if not slots.take(self.max_connections):
            self._await_slot(slots, call)
        token = CALL.set(call)
        try:
            connection = get()
        except BaseException:
            slots.free()
            raise
        finally:
            CALL.reset(token)
        slots.lent.add(connection)
        return connection

    def _await_slot(self, slots: Slots, call: Call) -> None:
        granted = threading.Event()
        if slots.take(self.max_connections, granted.set):
            return
        try:
            if not granted.wait(seconds_for_slot(self, call)):
                raise no_slot(self, call)
        except BaseException:
            slots.withdraw(granted.set)
            raise

    def _seat(self, stand_in: Connection, get: Callable[[], Any], error: redis.TimeoutError) -> None:
        place = self._borrow(get, call_of_stand_in(error))
        self._slots.stand_ins[stand_in], stand_in.take_place = place, None
        place.disconnect()


class Redis(redis.Redis):
    """A `redis.Redis` that knows `nodes`, each as "host:port", and tries to fail over for `deadline` seconds.

    `options` are those of redis-py, but `socket_timeout` ends only reads. Without `nodes`, the first node is the options' or the pool's.
    """

    def __init__(self, nodes: Iterable[str] | None = None, deadline: float = DEADLINE_SECONDS, **options: Any) -> None:
        pool = options.pop("connection_pool", None)
        owns_pool = pool is None
        if owns_pool:  # in a client of its own, since ours may connect in the constructor
            lazy: dict[str, Any] = {**options, "single_connection_client": False}
            maker = redis.Redis(**lazy)
            pool, maker.auto_close_connection_pool = maker.connection_pool, False
        adapt(pool, nodes, deadline, ConnectionPool)
        super().__init__(connection_pool=pool, **options)
        self.auto_close_connection_pool = owns_pool
        if single := cast("Connection | None", getattr(self.connection, "_conn", self.connection)):
            single.waited = 0.0  # the constructor is no part of the first call, and waits like a write
            single.connect()

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Redis:
        """Also takes `redis://h1:7001,h2:7002/0` and `redis://h1:7001/0?node=h2:7002`, and `deadline` in the query or as an option."""
        url, options = for_redis_py(url, options)
        return cast(Redis, super().from_url(url, **options))

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        """As in redis-py. Its `require` adds conditions to the transaction."""
        return Pipeline(self.connection_pool, self.response_callbacks, transaction, shard_hint)
