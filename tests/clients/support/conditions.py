"""The cases of packages.py for the conditions of EXEC."""

from support.cuts import Place
from support.expect import equal
from support.transactions import begin, fails_with, is_clean


def incr_if(app, name, *conditions, **fields):
    return app.driver.ask("conditional", commands=[["INCR", f"{name}:count"]], conditions=conditions, **{"key": "", "args": []} | fields)


def each_condition_counts(app):
    key, count = begin(app), 0
    app.direct("SET", key, "a")
    for condition, holds in (
        (["NX", "absent"], True),
        (["NX", key], False),
        (["XX", key], True),
        (["XX", "absent"], False),
        (["IFEQ", key, "a"], True),
        (["IFEQ", key, ""], False),
        (["IFNE", key, "b"], True),
        (["IFNE", key, "a"], False),
    ):
        for conditions in ([condition], [["IFEQ", key, "a"], condition]):
            count += holds
            equal([incr_if(app, key, *conditions), app.direct("GET", f"{key}:count")], [[count] if holds else None, str(count)])
    equal(app.driver.ask("multi", commands=[["INCR", f"{key}:count"]]), [count + 1])


def a_transaction_without_commands_checks_them(app):
    key = begin(app)
    for test, wanted in (("NX", []), ("XX", None)):
        equal(app.driver.ask("conditional", commands=[], conditions=[[test, key]], key="", args=[]), wanted)


def another_type_is_an_error(app):
    key = begin(app)
    app.direct("RPUSH", key, "a")
    equal([incr_if(app, key, ["IFNE", key, "b"]), app.direct("GET", f"{key}:count")], [{"error": "WRONGTYPE"}, None])
    is_clean(app)


def they_combine_with_watch(app):
    key = begin(app)
    equal(incr_if(app, key, ["NX", "absent"], key=key), [1])
    equal(incr_if(app, key, ["XX", "absent"], key=key), None)
    conflict = incr_if(app, key, ["NX", "absent"], key=key, args=["SET", key, "changed"])
    if app.name.startswith("redis-py"):  # it has an exception for each
        fails_with(conflict, "Watched variable changed")
    else:
        equal(conflict, None)
    equal(app.direct("GET", f"{key}:count"), "1")
    is_clean(app)


def a_cut_gives_the_first_reply(app):
    """The condition is false when the step is repeated."""
    for place in (Place.AFTER_REQUEST, Place.BEFORE_REPLY):
        key = begin(app)
        with app.net.cutting(place, word="EXEC", times=1):
            equal(incr_if(app, key, ["NX", f"{key}:count"]), [1])
        equal(app.direct("GET", f"{key}:count"), "1")


def their_keys_get_the_prefix(app):
    key = begin(app, prefix="shop:")
    app.direct("SET", f"shop:{key}", "a")
    equal([incr_if(app, key, ["IFEQ", key, "a"], ["NX", key]), incr_if(app, key, ["IFEQ", key, "a"], ["XX", key])], [None, [1]])


SHARED = [
    each_condition_counts,
    a_transaction_without_commands_checks_them,
    another_type_is_an_error,
    they_combine_with_watch,
    a_cut_gives_the_first_reply,
]
CASES = {
    "redis-py": SHARED,
    "redis-py asyncio": SHARED,
    "proxy": [],
    "ioredis": [*SHARED, their_keys_get_the_prefix],
    "go-redis": SHARED,
    "Jedis": [*SHARED, their_keys_get_the_prefix],
}
