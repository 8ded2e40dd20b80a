"""redis-py's commands, emitted in a SQL transaction for `quorate relay`."""

import base64
import hashlib
import json
from collections.abc import Generator
from typing import Any, Literal, Self

import redis
from redis._parsers.encoders import Encoder
from redis.commands import AsyncCoreCommands, AsyncRedisModuleCommands, CoreCommands, RedisModuleCommands

from ._emittable import check
from ._sql import Parameters, async_runner, runner

Command = list[bytes]

_DATABASES = 16384
_ENCODER = Encoder("utf-8", "strict", False)
# One statement, so that a pipeline is atomic even with autocommit. Its parameter is text, which all drivers bind alike.
_EMIT = """SELECT count(CAST(quorate.emit_bytes(CAST(%(db)s AS int), VARIADIC ARRAY(
    SELECT decode(word, 'base64') FROM json_array_elements_text(command) word)) AS text))
FROM json_array_elements(CAST(CAST(%(commands)s AS text) AS json)) command"""
_RECEIPT = "SELECT quorate.receipt(CAST(%(db)s AS int))"


def _checked(db: int) -> int:
    if type(db) is not int or not 0 <= db < _DATABASES:
        raise ValueError(f"db is {db!r}: give a number from 0 to {_DATABASES - 1}")
    return db


def _parameters(db: int, commands: list[Command]) -> Parameters:
    return {"db": db, "commands": json.dumps([[base64.b64encode(word).decode() for word in command] for command in commands])}


class _Writer:
    """What redis-py's command methods need of their class. Subclasses say where the commands go."""

    _event_dispatcher: Any = None

    def __init__(self) -> None:
        self._scripts: dict[bytes, bytes] = {}  # by their SHA-1

    def _emit(self, commands: list[Command]) -> Any:
        raise NotImplementedError

    def _encode(self, args: tuple[Any, ...]) -> Command:
        words = [bytes(_ENCODER.encode(arg)) for arg in args]
        if not words or not words[0].strip():
            raise redis.DataError("the command has no name")
        words[:1] = words[0].split()  # redis-py passes a subcommand as part of the name
        check(words[0])
        if words[0].upper() == b"EVALSHA":
            # The cluster may have lost the script by the time that the command is applied. After this error, a `Script` loads its text.
            if not (text := self._scripts.get(b"".join(words[1:2]).lower())):
                raise redis.exceptions.NoScriptError("EVALSHA can't be emitted without the script's text. Use eval() or register_script()")
            words[:2] = [b"EVAL", text]
        return words

    def _remember(self, script: Any) -> str:
        text = bytes(_ENCODER.encode(script))
        sha = hashlib.sha1(text, usedforsecurity=False).hexdigest()
        self._scripts[sha.encode()] = text
        return sha

    def execute_command(self, *args: Any, **options: Any) -> Any:
        return self._emit([self._encode(args)])

    def get_encoder(self) -> Encoder:
        return _ENCODER

    def set_response_callback(self, command: str, callback: object) -> None:
        """`json()` calls this. There are no replies to convert."""

    # The inherited methods would only warn.
    def watch(self, *names: Any) -> Any:
        check(b"WATCH")

    def unwatch(self) -> Any:
        check(b"UNWATCH")


class _Commands(_Writer, RedisModuleCommands, CoreCommands):
    _is_async_client: Literal[False] = False

    def script_load(self, script: Any) -> Any:
        """Only remembers the text, so that `evalsha` can emit it."""
        return self._remember(script)

    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> Pipeline:
        """Its commands take one SQL statement. They are atomic whatever `transaction` says."""
        return Pipeline(self)


class _AsyncCommands(_Writer, AsyncRedisModuleCommands, AsyncCoreCommands):  # type: ignore[misc]
    _is_async_client: Literal[True] = True

    async def script_load(self, script: Any) -> Any:
        """Only remembers the text, so that `evalsha` can emit it."""
        return self._remember(script)

    def pipeline(self, transaction: bool = True, shard_hint: object = None) -> AsyncPipeline:
        """Its commands take one SQL statement. They are atomic whatever `transaction` says."""
        return AsyncPipeline(self)


class _Pipeline(_Writer):
    def __init__(self, parent: _Writer) -> None:
        self._parent, self._scripts = parent, parent._scripts
        self.command_stack: list[Command] = []
        self.explicit_transaction = False

    def _encode(self, args: tuple[Any, ...]) -> Command:
        return self._parent._encode(args)

    def _emit(self, commands: list[Command]) -> Self:
        self.command_stack += commands
        return self

    def _take(self) -> list[Command]:
        commands, self.command_stack, self.explicit_transaction = self.command_stack, [], False
        return commands

    def multi(self) -> None:
        self.explicit_transaction = True

    def __len__(self) -> int:
        return len(self.command_stack)

    def __bool__(self) -> bool:
        return True


class Pipeline(_Pipeline, _Commands):
    def execute(self, raise_on_error: bool = True) -> list[None]:
        if commands := self._take():
            self._parent._emit(commands)
        return [None] * len(commands)

    def reset(self) -> Any:
        self._take()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._take()


class AsyncPipeline(_Pipeline, _AsyncCommands):  # type: ignore[misc]
    async def execute(self, raise_on_error: bool = True) -> list[None]:
        if commands := self._take():
            await self._parent._emit(commands)
        return [None] * len(commands)

    async def reset(self) -> Any:
        self._take()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        self._take()

    def __await__(self) -> Generator[Any, None, Self]:
        """As in redis-py, where a script awaits the command that it has queued."""
        yield from ()
        return self


class Emitter(_Commands):
    """Has the command methods of `redis.Redis`, but emits each write on a PostgreSQL connection. It takes effect if that one commits.

    `connection` is one of psycopg, psycopg2 or Django, or a connection or session of SQLAlchemy. `db` is the cluster's database. The
    methods return `None`, and reads raise `NotEmittableError`.
    """

    def __init__(self, connection: Any, db: int = 0) -> None:
        super().__init__()
        self._run, self._db = runner(connection), _checked(db)

    def _emit(self, commands: list[Command]) -> None:
        self._run(_EMIT, _parameters(self._db, commands))

    def receipt(self) -> str:
        """The name of a list in `db`. After the commit, `BLPOP` on it waits until the commands are applied."""
        return str(self._run(_RECEIPT, {"db": self._db}))


class AsyncEmitter(_AsyncCommands):
    """`quorate.Emitter` for an async connection of psycopg, asyncpg or SQLAlchemy, or a session of the last."""

    def __init__(self, connection: Any, db: int = 0) -> None:
        super().__init__()
        self._run, self._db = async_runner(connection), _checked(db)

    async def _emit(self, commands: list[Command]) -> None:
        await self._run(_EMIT, _parameters(self._db, commands))

    async def receipt(self) -> str:
        """The name of a list in `db`. After the commit, `BLPOP` on it waits until the commands are applied."""
        return str(await self._run(_RECEIPT, {"db": self._db}))


class Recorder(_Commands):
    """Takes the place of a job library's client. Its commands are emitted together at the end, so a call that fails leaves none."""

    def __init__(self, db: int) -> None:
        super().__init__()
        self._db = db
        self.commands: list[Command] = []

    def _emit(self, commands: list[Command]) -> Any:
        self.commands += commands

    def emit_on(self, connection: Any) -> None:
        Emitter(connection, self._db)._emit(self.commands)

    async def emit_on_async(self, connection: Any) -> None:
        await AsyncEmitter(connection, self._db)._emit(self.commands)
