"""Makes a pool of redis-py create resumable connections."""

from collections.abc import Callable, Iterable
from typing import Any

from redis.backoff import ConstantBackoff

from ._session import PAUSE_SECONDS, SILENCE_SECONDS, Cluster, EndedError, split


def adapt(pool: Any, nodes: Iterable[str] | None, deadline: float, classes: dict[type, type]) -> None:
    """Changes only the pool's connection class and its arguments, since frameworks build further pools from these two."""
    if nodes is None and pool.connection_class in classes.values():
        return
    is_used = any(getattr(pool, name, None) for name in ("_available_connections", "_in_use_connections", "_connections"))
    if is_used or pool.connection_class not in classes:
        raise ValueError("connection_pool must be a new pool for TCP or TLS; to share the pool of another Quorate client, leave out nodes")
    arguments = pool.connection_kwargs
    if nodes is None:
        host, port = arguments.get("host", "localhost"), arguments.get("port", 6379)
        nodes = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    given = [nodes] if isinstance(nodes, str) else list(nodes)
    addresses = [split(address) for address in given]
    if not addresses:
        raise ValueError("nodes is empty: give at least one host:port")
    if not deadline > 0:
        raise ValueError(f"deadline is {deadline}: give a positive number of seconds")
    arguments.update(cluster=Cluster(given, deadline), host=addresses[0][0], port=addresses[0][1])
    pool.connection_class = classes[pool.connection_class]


def fixed_options(retry: Callable[..., object]) -> dict[str, Any]:
    """The deadline replaces the timeouts and retries of redis-py, which would run a write again in a new session."""
    return {
        "socket_timeout": None,
        "socket_connect_timeout": SILENCE_SECONDS,
        "retry": retry(ConstantBackoff(PAUSE_SECONDS), -1, (EndedError,)),  # without limit, since one call of `listen` may see many failovers
        "retry_on_error": [EndedError],
        "retry_on_timeout": False,
    }
