"""Makes a pool of redis-py create resumable connections, and wait for a free one.

redis-py asks its pool for a connection before it names the command, but only a read may time out. So the pool works for as long as a read
may take, and then hands out a *stand-in*: a connection that is not connected yet. A read on it fails at once. Anything else goes on
waiting, and then takes the place of one of the pool's connections until it is released.
"""

import functools
import math
import time
from collections.abc import Iterable
from typing import Any

import redis

from ._call import CALL, Call
from ._cluster import Cluster, split
from ._slots import Slots


def adapt(pool: Any, nodes: Iterable[str] | None, deadline: float, kind: Any) -> None:
    """The cluster goes into the arguments of the connection class, since frameworks build further pools from these two."""
    classes, arguments = kind._CLASSES, pool.connection_kwargs
    is_used = any(getattr(pool, name, None) for name in ("_available_connections", "_in_use_connections", "_connections"))
    if nodes is not None or pool.connection_class not in classes.values():
        if is_used or pool.connection_class not in classes:
            raise ValueError("connection_pool must be a new pool for TCP or TLS; to share that of another Quorate client, leave out nodes")
        if nodes is not None or "cluster" not in arguments:
            host, port = arguments.get("host", "localhost"), arguments.get("port", 6379)
            own = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            arguments["cluster"] = Cluster.checked(own if nodes is None else nodes, deadline)
        arguments["host"], arguments["port"] = split(arguments["cluster"].given[0])
        pool.connection_class = classes[pool.connection_class]
    if not isinstance(pool, kind) and not is_used:
        pool._slots = Slots()
        pool.__class__ = _combined(kind, pool.__class__)


@functools.cache
def _combined(kind: type, base: type) -> type:
    return kind if issubclass(kind, base) else type(base.__name__, (kind, base), {})


def _end_of_wait(pool: Any, call: Call) -> float:
    """A `BlockingConnectionPool` has its own limit, in place of the deadline."""
    limit = getattr(pool, "timeout", pool.connection_kwargs["cluster"].deadline)
    return math.inf if limit is None else call.began + float(limit)


def seconds_for_slot(pool: Any, call: Call) -> float | None:
    seconds = min(call.left(), _end_of_wait(pool, call) - time.monotonic())
    return None if seconds == math.inf else max(seconds, 0)


def no_slot(pool: Any, call: Call) -> redis.RedisError:
    text = f"all {pool.max_connections} connections of the pool were busy for {time.monotonic() - call.began:.1f} s"
    return redis.ConnectionError(text) if call.end > _end_of_wait(pool, call) else redis.TimeoutError(text)


def note_loan(connection: Any, call: Call) -> None:
    real = getattr(connection, "_conn", connection)  # under the client-side cache
    real.waited, real.is_idle = time.monotonic() - call.began, False
    real.watch.socket = None  # that was the last borrower's


def call_of_stand_in(error: redis.TimeoutError) -> Call:
    """Raises the pool's error if the call is a read."""
    call = CALL.get() or Call(b"", math.inf)
    if call.left() <= 0:
        raise error
    return call
