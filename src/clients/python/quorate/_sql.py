"""Runs a query on the connection of any supported SQL library, without importing one that the application doesn't use."""

import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

# A query has placeholders such as %(name)s, and a result of at least one row. These return the first value of that row.
Parameters = Mapping[str, int | str]
Run = Callable[[str, Parameters], Any]
RunAsync = Callable[[str, Parameters], Awaitable[Any]]


def _is(connection: object, module: str, *classes: str) -> bool:
    return module in sys.modules and isinstance(connection, tuple(getattr(sys.modules[module], name) for name in classes))


def _refusal(connection: object, wanted: str) -> TypeError:
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    return TypeError(f"can't emit on {kind}: pass the transaction's own connection, not a pool or an engine. {wanted}")


def _psycopg_cursor(kind: str, connection: Any) -> Any:
    """The connection's own factories may choose other placeholders and rows."""
    return getattr(sys.modules["psycopg"], kind)(connection, row_factory=sys.modules["psycopg.rows"].tuple_row)


def _by_cursor(new_cursor: Callable[[], Any], query: str, parameters: Parameters) -> Any:
    with new_cursor() as cursor:
        cursor.execute(query, parameters)
        return cursor.fetchone()[0]


def _by_sqlalchemy(connection: Any, query: str, parameters: Parameters) -> Any:
    return connection.scalar(sys.modules["sqlalchemy"].text(query % {name: f":{name}" for name in parameters}), parameters)


async def _by_async_psycopg(connection: Any, query: str, parameters: Parameters) -> Any:
    async with _psycopg_cursor("AsyncCursor", connection) as cursor:
        await cursor.execute(query, parameters)
        return (await cursor.fetchone())[0]


def _by_asyncpg(connection: Any, query: str, parameters: Parameters) -> Any:
    return connection.fetchval(query % {name: f"${at}" for at, name in enumerate(parameters, 1)}, *parameters.values())


def runner(connection: Any) -> Run:
    if _is(connection, "psycopg", "Connection"):
        return partial(_by_cursor, partial(_psycopg_cursor, "Cursor", connection))
    if _is(connection, "psycopg2.extensions", "connection"):
        return partial(_by_cursor, partial(connection.cursor, cursor_factory=sys.modules["psycopg2.extensions"].cursor))
    if _is(connection, "sqlalchemy.engine", "Connection") or _is(connection, "sqlalchemy.orm", "Session", "scoped_session"):
        return partial(_by_sqlalchemy, connection)
    if hasattr(connection, "in_atomic_block"):  # Django's, or its proxy for the connection of the current thread
        if connection.vendor != "postgresql":
            raise TypeError(f"the Django database {connection.alias!r} is {connection.vendor}, but emitting needs PostgreSQL")
        return partial(_by_cursor, lambda: connection.cursor())
    raise _refusal(connection, "This call takes those of psycopg, psycopg2, Django and SQLAlchemy. For asyncio, use its async counterpart")


def async_runner(connection: Any) -> RunAsync:
    if _is(connection, "psycopg", "AsyncConnection"):
        return partial(_by_async_psycopg, connection)
    if _is(connection, "asyncpg", "Connection"):
        return partial(_by_asyncpg, connection)
    if _is(connection, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession", "async_scoped_session"):
        return partial(_by_sqlalchemy, connection)
    raise _refusal(connection, "This call takes the async ones of psycopg, asyncpg and SQLAlchemy")
