"""Tells whether a loader of Django's cache may have read writes that aren't committed yet."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from django.conf import settings
from django.db import connections


@contextmanager
def queried_connections() -> Iterator[list[Any]]:
    """Collects the connections of this thread that run a query."""
    queried: list[Any] = []

    def note(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
        if context["connection"] not in queried:
            queried.append(context["connection"])
        return execute(sql, params, many, context)

    with ExitStack() as stack:
        for connection in connections.all() if settings.configured else ():
            # Not by `execute_wrapper`, which would remove the wrong one if connecting adds another.
            connection.execute_wrappers.append(note)
            stack.callback(connection.execute_wrappers.remove, note)
        yield queried


def may_have_written(connection: Any) -> bool:
    """Whether it is in a transaction that may have changed rows. That of a `TestCase` stands for no transaction, as it never commits."""
    if connection.in_atomic_block:
        if all(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
            return False
    elif connection.connection is None or connection.autocommit:
        return False
    if connection.vendor != "postgresql":
        return True
    try:
        # The driver's cursor, so that the query isn't logged or counted as one of the application.
        with connection.connection.cursor() as cursor:
            cursor.execute("SELECT txid_current_if_assigned() IS NOT NULL")
            return bool(cursor.fetchone()[0])
    except connection.Database.Error:  # the transaction has failed, and the application learns that by its next query
        return True


def after_commits(writers: Sequence[Any], action: Callable[[], None]) -> None:
    """Calls `action` once all of them have committed. Django reports no commit outside `atomic`, so then it is never called."""
    left = len(writers)

    def committed() -> None:
        nonlocal left
        left -= 1
        if not left:
            action()

    if all(connection.in_atomic_block for connection in writers):
        for connection in writers:
            connection.on_commit(committed, robust=True)  # an error is logged, and must not look like a failed commit
