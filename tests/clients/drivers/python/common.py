"""What the two Python drivers of tests/clients/packages.py share."""

import importlib.util
import json
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import quorate
import redis.asyncio

RACE_LOAD_SECONDS = 0.02


def connect(config: dict[str, Any], resumable: Any, plain: Any) -> Any:
    options = {"username": config.get("user"), "password": config.get("password"), "db": config.get("db", 0)}
    options.update(protocol=3 if config.get("resp3") else 2, decode_responses=True)
    if config.get("timeout_ms"):
        options.update(socket_timeout=config["timeout_ms"] / 1000, socket_connect_timeout=config["timeout_ms"] / 1000)
    if config.get("ca"):
        options.update(ssl=True, ssl_ca_certs=config["ca"])
    if config.get("cache") and importlib.util.find_spec("redis.cache"):  # redis-py 5.0 has none
        options.update(cache_config=importlib.import_module("redis.cache").CacheConfig())
    deadline = config.get("deadline_ms", 30_000) / 1000
    if config.get("sentinel"):
        sentinel: Any = redis.Sentinel if plain is redis.Redis else redis.asyncio.Sentinel
        client = sentinel([(host, int(port)) for host, port in (node.split(":") for node in config["nodes"])]).master_for("mymaster", **options)
    elif config.get("plain"):
        host, port = config["nodes"][0].rsplit(":", 1)
        client = plain(host=host, port=int(port), **options)
    elif config.get("url"):
        client = resumable.from_url(config["url"], deadline=deadline, **options)
    else:
        client = resumable(config["nodes"], deadline=deadline, **options)
    for command in list(client.response_callbacks):
        client.set_response_callback(command, lambda reply, **_: reply)  # the suite compares the server's own replies
    return client


def describe(error: Exception) -> dict[str, str]:
    if isinstance(error, quorate.UnknownOutcomeError):
        return {"error": str(error), "id": error.id}
    if from_proxy := re.search(r"UNKNOWN (\w{32}-\d+)", str(error)):
        return {"error": str(error), "id": from_proxy[1]}
    code = getattr(error, "status_code", None) or ""  # redis-py cuts some codes off
    return {"error": str(error) if str(error).startswith(code) else f"{code} {error}"}


def answer(reply: object) -> None:
    print(json.dumps(reply, default=describe), flush=True)


@dataclass
class Plan:
    """What the function of a transaction does."""

    commands: list[list[str]]
    tries: int
    swallow: bool
    pipelined: bool
    fail: str
    calls: int = 0

    def steps(self, client: Any, tx: Any, pipeline: Any) -> Iterator[tuple[Callable[[], Any], bool]]:
        """The calls of one try, and whether the result of each is a reply of the transaction."""
        self.calls += 1
        for first, *rest in self.commands:
            if first == "OUTSIDE" or (first == "FIRST" and self.calls == 1):
                yield partial(send, client, *rest), False
            elif first == "SCRIPT":
                yield partial(client.register_script(rest[0]), rest[1:], client=tx), True
            elif first != "FIRST" and self.pipelined:
                pipeline.execute_command(first, *rest)
            elif first != "FIRST":
                yield partial(send, tx, first, *rest), True

    def hiding(self) -> AbstractContextManager[None]:
        return suppress(redis.RedisError) if self.swallow else nullcontext()


def send(client: Any, *words: str) -> Any:
    return client.get(words[1]) if words[0] == "GET" else client.execute_command(*words)  # only `get` uses a client-side cache


@dataclass
class Tally:
    """The replies of one worker."""

    key: str
    previous: int = 0
    acknowledged: int = 0
    wrong: int = 0
    errors: int = 0
    first_error: str | None = None

    def add(self, reply: int) -> None:
        self.acknowledged += 1
        self.wrong += reply != self.previous + 1
        self.previous = reply

    def add_error(self, error: Exception) -> None:
        self.errors += 1
        self.first_error = self.first_error or str(error)


def total(tallies: list[Tally]) -> dict[str, object]:
    sums = {name: sum(getattr(tally, name) for tally in tallies) for name in ("acknowledged", "errors", "wrong")}
    return {**sums, "first_error": next((tally.first_error for tally in tallies if tally.errors), None)}
