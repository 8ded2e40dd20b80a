"""Does the I/O for code that threads and asyncio share. That code yields steps, and gets their results or exceptions."""

import asyncio
import concurrent.futures
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

import redis.asyncio
from redis.client import NEVER_DECODE


@dataclass
class Wait:
    seconds: float
    future: Any = None  # ends the wait early


type Command = tuple[bytes | str | int, ...]
type Step = Command | list[Command] | Wait | Callable[[], Any]  # a list is sent as a pipeline
type Steps[T] = Generator[Step, Any, T]


def _send(target: Any, command: Command) -> Any:
    """Asks for the reply as bytes. Without `get`, redis-py would turn that of SET into a bool."""
    return target.execute_command(*command, **{NEVER_DECODE: True}, **({"get": True} if command[0] == "SET" else {}))


def _queued(client: Any, commands: list[Command]) -> Any:
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        _send(pipeline, command)
    return pipeline


def perform(client: redis.Redis, step: Step) -> Any:
    if isinstance(step, tuple):
        return _send(client, step)
    if isinstance(step, list):
        return _queued(client, step).execute()
    if isinstance(step, Wait):
        return concurrent.futures.wait([step.future], step.seconds) if step.future else time.sleep(step.seconds)
    return step()


async def perform_async(client: redis.asyncio.Redis, step: Step) -> Any:
    if isinstance(step, tuple):
        return await _send(client, step)
    if isinstance(step, list):
        return await _queued(client, step).execute()
    if isinstance(step, Wait):
        return await (asyncio.wait([step.future], timeout=step.seconds) if step.future else asyncio.sleep(step.seconds))
    return await step()


def run(client: redis.Redis, steps: Steps[Any]) -> Any:
    resume: Callable[[Any], Step] = steps.send
    result: object = None
    while True:
        try:
            step = resume(result)
        except StopIteration as done:
            return done.value
        try:
            resume, result = steps.send, perform(client, step)
        except BaseException as error:  # noqa: BLE001, since the steps raise it again when they have cleaned up
            resume, result = steps.throw, error


async def run_async(client: redis.asyncio.Redis, steps: Steps[Any]) -> Any:
    resume: Callable[[Any], Step] = steps.send
    result: object = None
    while True:
        try:
            step = resume(result)
        except StopIteration as done:
            return done.value
        try:
            resume, result = steps.send, await perform_async(client, step)
        except BaseException as error:  # noqa: BLE001, as above
            resume, result = steps.throw, error
