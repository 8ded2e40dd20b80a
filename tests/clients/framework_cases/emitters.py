"""`quorate.Emitter` on the connections of each SQL library."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

import asyncpg
import django.db
import psycopg
import psycopg2
import psycopg2.extras
import quorate
import redis
import sqlalchemy
import sqlalchemy.ext.asyncio
import sqlalchemy.orm

from framework_cases.common import command_names, dead_port, django_connection
from relay_cases.fixture import Fixture
from support.expect import equal, raises

VALUES = [bytes(range(256)), b"", b"'); DROP SCHEMA quorate; -- %s %(db)s :db $1 \\ {NULL}", "grüß".encode(), b"\0" * 100_000]
APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])"


def engine_url(f: Fixture, driver: str) -> str:
    return f.url.replace("postgres:", f"postgresql+{driver}:", 1)


def check_commit_and_rollback(f: Fixture, name: str, connection: Any, commit: Callable[[], object], rollback: Callable[[], object]) -> None:
    emitter, cache = quorate.Emitter(connection, db=3), f.client(db=3, decode_responses=False)
    emitter.rpush(name, "rolled back")
    rollback()
    equal(emitter.rpush(name, *VALUES), None)
    emitter.pipeline().rpush(name, 1).rpush(name, 2.5).execute()
    receipt = emitter.receipt()
    f.catch_up()
    equal(cache.exists(name), 0)
    commit()
    equal(cache.blpop([receipt], 30), (receipt.encode(), b"applied"))
    equal(cache.lrange(name, 0, -1), [*VALUES, b"1", b"2.5"])


def test_each_library_commits_and_rolls_back(f: Fixture) -> None:
    f.start()
    connections = {
        "psycopg": psycopg.connect(f.url),
        "psycopg with factories": psycopg.connect(f.url, row_factory=psycopg.rows.dict_row, cursor_factory=psycopg.RawCursor),
        "psycopg2": psycopg2.connect(f.url, cursor_factory=psycopg2.extras.RealDictCursor),
        "django": django_connection(f),
    }
    django.db.transaction.set_autocommit(False)
    for driver in ("psycopg", "psycopg2"):
        engine = sqlalchemy.create_engine(engine_url(f, driver), poolclass=sqlalchemy.NullPool)
        connections |= {f"{driver} connection": engine.connect(), f"{driver} session": sqlalchemy.orm.Session(engine)}
    for name, connection in connections.items():
        f.callback(connection.close)
        check_commit_and_rollback(f, name, connection, connection.commit, connection.rollback)


async def write_async(name: str, connection: Any, commit: Callable[[], Any], rollback: Callable[[], Any], script: Any) -> str:
    emitter = quorate.asyncio.Emitter(connection, db=3)
    await emitter.rpush(name, "rolled back")
    await rollback()
    await emitter.rpush(name, *VALUES)
    async with emitter.pipeline() as pipeline:
        await script([name], ["in a pipeline"], client=pipeline.rpush(name, 1))
        await pipeline.execute()
    await emitter.register_script(APPEND)([name], ["alone"])
    await emitter.json().set(f"{name}:json", "$", {"a": 1})
    receipt = await emitter.receipt()
    await commit()
    return receipt


def test_each_async_library_commits_and_rolls_back(f: Fixture) -> None:
    async def write_all() -> dict[str, str]:
        script, receipts = redis.asyncio.Redis(port=dead_port(f)).register_script(APPEND), {}
        async with contextlib.AsyncExitStack() as stack:
            connections = {"psycopg": await stack.enter_async_context(await psycopg.AsyncConnection.connect(f.url))}
            for driver in ("psycopg", "asyncpg"):
                engine = sqlalchemy.ext.asyncio.create_async_engine(engine_url(f, driver), poolclass=sqlalchemy.NullPool)
                connections[f"{driver} connection"] = await stack.enter_async_context(engine.connect())
                connections[f"{driver} session"] = await stack.enter_async_context(sqlalchemy.ext.asyncio.AsyncSession(engine))
            for name, connection in connections.items():
                receipts[name] = await write_async(name, connection, connection.commit, connection.rollback, script)
            pool = await stack.enter_async_context(asyncpg.create_pool(f.url, min_size=1))
            raises(TypeError, "not a pool", lambda: quorate.asyncio.Emitter(pool))
            pooled = await stack.enter_async_context(pool.acquire())
            await pooled.execute("BEGIN")
            ends = partial(pooled.execute, "COMMIT"), partial(pooled.execute, "ROLLBACK; BEGIN")
            return receipts | {"asyncpg": await write_async("asyncpg", pooled, *ends, script)}

    f.start()
    cache = f.client(db=3, decode_responses=False)
    for name, receipt in asyncio.run(write_all()).items():
        equal(cache.blpop([receipt], 30), (receipt.encode(), b"applied"))
        equal(cache.lrange(name, 0, -1), [*VALUES, b"1", b"in a pipeline", b"alone"])
        equal(cache.execute_command("JSON.GET", f"{name}:json"), b'{"a":1}')


def test_methods_take_the_arguments_of_redis_py(f: Fixture) -> None:
    f.start()
    emitter = quorate.Emitter(f.db)
    emitter.set("string", "v", ex=100, nx=True)
    emitter.hset("hash", mapping={"a": 1, b"b": memoryview(b"2")})
    emitter.zadd("sorted", {"a": 1.5})
    emitter.xgroup_create("stream", "group", mkstream=True)
    emitter.json().set("json", "$", {"a": [1]})
    with emitter.pipeline() as pipeline:
        pipeline.rpush("jobs", "never executed")
    with emitter.pipeline(transaction=False) as pipeline:
        for number in range(3000):
            pipeline.rpush("jobs", number)
        equal(pipeline.execute(), [None] * 3000)
        equal(pipeline.execute(), [])
    f.catch_up()
    assert 0 < f.cache.ttl("string") <= 100
    equal(f.cache.hgetall("hash"), {"a": "1", "b": "2"})
    equal(f.cache.zscore("sorted", "a"), 1.5)
    equal([group["name"] for group in f.cache.xinfo_groups("stream")], ["group"])
    equal(f.cache.json().get("json"), {"a": [1]})
    equal(f.jobs(), [str(number) for number in range(3000)])


def test_a_pipeline_is_one_commit_even_with_autocommit(f: Fixture) -> None:
    f.start()
    quorate.Emitter(f.db).pipeline().rpush("jobs", 1).incr("jobs").execute()
    f.catch_up()
    equal(f.jobs(), [])


def test_scripts_are_emitted_as_text(f: Fixture) -> None:
    f.start()
    emitter, foreign = quorate.Emitter(f.db), redis.Redis(port=dead_port(f)).register_script(APPEND + " -- of another client")
    emitter.eval(APPEND, 1, "jobs", "eval")
    emitter.register_script(APPEND + " -- registered")(["jobs"], ["registered"])
    emitter.evalsha(emitter.script_load(APPEND + " -- loaded"), 1, "jobs", "loaded")
    foreign(["jobs"], ["foreign"], client=emitter.pipeline()).execute()
    raises(redis.exceptions.NoScriptError, "register_script", lambda: emitter.evalsha("0" * 40, 0))
    f.catch_up()
    equal(f.jobs(), ["eval", "registered", "loaded", "foreign"])


def test_a_rule_invalidates_the_values_of_a_tag(f: Fixture) -> None:
    def pages() -> list[str]:
        load = partial(f.sql, "SELECT name FROM authors")
        return [quorate.get_or_load(f.cache, page, load, ttl=300, tags=["author:3"]) for page in ("page:1", "page:2")]

    f.start()
    f.sql("CREATE TABLE authors AS SELECT 3 AS id, 'Ada' AS name")
    equal(pages(), ["Ada", "Ada"])
    f.sql("UPDATE authors SET name = 'Bob'")
    equal(pages(), ["Ada", "Ada"])  # so they are cached
    f.sql("SELECT quorate.invalidate('authors', 'author:{id}')")
    f.sql("UPDATE authors SET name = 'Cy'")
    f.catch_up()
    equal(pages(), ["Cy", "Cy"])


def test_only_writes_are_taken(f: Fixture) -> None:
    f.start()
    emitter = quorate.Emitter(f.db)
    taken, refused = command_names()
    for name in taken:
        emitter.pipeline().execute_command(name, "key")
    with f.db.transaction():
        for name in refused:
            raises(redis.RedisError, f"{name.upper()} can't be emitted", partial(emitter.execute_command, name, "key"))
        for target in (emitter, emitter.pipeline()):
            raises(quorate.NotEmittableError, "no replies", partial(target.get, "key"))
            raises(quorate.NotEmittableError, "the connection", partial(target.watch, "key"))
            raises(quorate.NotEmittableError, "the server", partial(target.config_set, "maxmemory", 1))
            raises(redis.DataError, "NoneType", partial(target.set, "key", None))
            raises(redis.DataError, "no name", partial(target.execute_command, " ", "SET"))
        emitter.rpush("jobs", "the transaction goes on")
    f.catch_up()
    equal(f.jobs(), ["the transaction goes on"])


def test_wrong_connections_are_refused(f: Fixture) -> None:
    django_connection(f)
    for wrong in (sqlalchemy.create_engine(engine_url(f, "psycopg")), f.db.cursor(), f.url, None):
        raises(TypeError, "the transaction's own connection", partial(quorate.Emitter, wrong))
    raises(TypeError, "the async ones", lambda: quorate.asyncio.Emitter(f.db))
    raises(TypeError, "needs PostgreSQL", lambda: quorate.Emitter(django.db.connections["lite"]))
    for db in (-1, 16384, "1", True):
        raises(ValueError, "from 0 to 16383", partial(quorate.Emitter, f.db, db))
