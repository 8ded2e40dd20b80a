"""Takes the timeout and the retries out of redis-py's hands, since it would run a write again in a new session."""

import copy
import inspect
import math
from collections.abc import Callable, Mapping
from typing import Any

import redis
from redis.backoff import ConstantBackoff

from ._errors import EndedError
from ._wire import PAUSE_SECONDS, SILENCE_SECONDS

DEFAULT_TIMEOUT = inspect.signature(redis.connection.AbstractConnection).parameters["socket_timeout"].default  # 5 s since redis-py 8
RETRIES_MAX = 1000  # more count as endless
UNWATCH = b"*1\r\n$7\r\nUNWATCH\r\n"


def fixed_options(retry: Callable[..., object]) -> dict[str, Any]:
    return {
        "socket_timeout": None,
        "socket_connect_timeout": SILENCE_SECONDS,
        "retry": retry(ConstantBackoff(PAUSE_SECONDS), -1, (EndedError,)),  # no limit, since one call of `listen` may see many failovers
        "retry_on_error": [EndedError],
        "retry_on_timeout": False,
    }


def read_timeout(options: Mapping[str, Any]) -> float:
    return options.get("socket_timeout", DEFAULT_TIMEOUT) or math.inf


def patience(retry: Any) -> float:
    """For how many seconds redis-py would try to connect with this `Retry`."""
    if retry is None:
        return 0.0
    if not 0 <= retry._retries <= RETRIES_MAX:
        return math.inf
    backoff = copy.deepcopy(retry._backoff)
    backoff.reset()
    return float(sum(backoff.compute(failures) for failures in range(1, retry._retries + 1)))


def refuse_unwatch(request: bytes) -> None:
    """A pipeline that has failed sends UNWATCH, and ignores this error. It must not wait for a new connection, which watches nothing."""
    if request == UNWATCH:
        raise redis.ConnectionError("the connection that watched the keys is closed")
