"""The cases of packages.py for `run_transaction`. support/drivers.py describes the steps of the function."""

import re
import subprocess
import uuid

from support.cuts import Place
from support.drivers import REPLY_SECONDS
from support.expect import equal
from support.wait import wait_until

SHORT_DEADLINE_MS = 1000
WORKERS, ROUNDS = 4, 10


def begin(app, **options):
    app.connect(**options)
    return uuid.uuid4().hex


def start(app, key, steps, **fields):
    """KEY:calls counts the calls of the function."""
    defaults = {"workers": 1, "rounds": 1, "tries": 100, "swallow": False, "pipelined": False, "fail": ""}
    app.driver.send("transaction", commands=[["OUTSIDE", "INCR", f"{key}:calls"], *steps], **defaults | fields)


def run(app, key, steps, **fields):
    start(app, key, steps, **fields)
    return app.driver.receive()


def calls(app, key):
    return int(app.direct("GETDEL", f"{key}:calls") or 0)


def fails_with(reply, text):
    assert isinstance(reply, dict) and text in reply["error"] and not reply.get("id"), f"wanted an error with {text!r} and no id, got {reply}"


def is_clean(app):
    """The next users of the connection are in no transaction."""
    key = uuid.uuid4().hex
    equal([app.driver.call("INCR", key), app.direct("GET", key)], [1, "1"])
    equal([run(app, key, [["INCR", key]], tries=1), app.direct("GET", key)], [[[2]], "2"])


def gate(key):
    """The first try waits here for `open_gate`."""
    return [["FIRST", "INCR", f"{key}:waits"], ["FIRST", "BLPOP", f"{key}:gate", "0"]]


def wait_at_gate(app, key):
    wait_until("the function waits", lambda: app.direct("GET", f"{key}:waits"), REPLY_SECONDS)


def open_gate(app, key):
    app.direct("RPUSH", f"{key}:gate", "open")


def two_writes(key, between=()):
    return [["INCR", f"{key}:a"], *between, ["INCR", f"{key}:b"]]


def written(app, key):
    return app.direct("MGET", f"{key}:a", f"{key}:b")


def sees_its_writes_and_hides_them(app):
    key = begin(app, all_options=True)
    start(app, key, [["SET", key, "1"], ["INCR", key], ["OUTSIDE", "INCR", f"{key}:other"], *gate(key), ["GET", key]])
    wait_at_gate(app, key)
    equal(app.direct("MGET", key, f"{key}:other"), [None, "1"])
    open_gate(app, key)
    equal([app.driver.receive(), app.direct("GET", key), calls(app, key)], [[["OK", 2, "2"]], "2", 1])


def an_exception_rolls_back(app):
    key = begin(app)
    for fail in ("error", "abort"):
        for pipelined in (False, True):
            fails_with(run(app, key, two_writes(key), fail=fail, pipelined=pipelined), "on purpose")
            equal([written(app, key), calls(app, key)], [[None, None], 1])
            is_clean(app)


def the_client_ends_with_the_function(app):
    key = begin(app)
    for fail in ("", "error"):
        run(app, key, [["GET", key]], fail=fail)
        fails_with(app.driver.ask("late", args=["INCR", key]), "has ended")
    equal(app.direct("GET", key), None)
    is_clean(app)


def the_function_cannot_end_the_transaction(app):
    key = begin(app)
    for command in ("COMMIT", "rollback", "RESET"):
        for pipelined in (False, True):
            fails_with(run(app, key, two_writes(key, [[command]]), swallow=True, pipelined=pipelined), "is not allowed")
            equal([written(app, key), calls(app, key)], [[None, None], 1])
    is_clean(app)


def other_errors_are_not_retried(app):
    key = begin(app)
    equal(run(app, key, two_writes(key, [["LPOP", f"{key}:a"]])), {"error": "WRONGTYPE"})
    fails_with(run(app, key, two_writes(key, [["BLPOP", key, "0"]]), swallow=True), "the transaction has failed")
    fails_with(run(app, key, two_writes(key), tries=0), "at least 1")
    equal([written(app, key), calls(app, key)], [[None, None], 2])
    equal(run(app, key, two_writes(key, [["LPOP", f"{key}:a"]]), swallow=True), [[1, 1]])
    is_clean(app)


def conflicts_are_retried_on_the_same_connection(app):
    """The conflict comes at COMMIT or at the second read, and the function may hide it."""
    for at_read, swallow in ((False, False), (True, False), (True, True)):
        key = begin(app)
        change = ["FIRST", "MSET", f"{key}:a", "10", f"{key}:b", "10"]
        steps = two_writes(key, [change]) if at_read else [*two_writes(key), change]
        equal(run(app, key, steps, swallow=swallow), [[11, 11]])
        equal([written(app, key), calls(app, key)], [["11", "11"], 2])
        equal([link.begins for link in app.net.links if link.begins], [2])


def an_exception_after_a_hidden_conflict_is_retried(app):
    key = begin(app)
    steps = two_writes(key, [["FIRST", "MSET", f"{key}:a", "10", f"{key}:b", "10"]])
    fails_with(run(app, key, steps, swallow=True, fail="error"), "on purpose")
    equal([written(app, key), calls(app, key)], [["10", "10"], 2])


def tries_are_bounded(app):
    key = begin(app)
    fails_with(run(app, key, [["INCR", f"{key}:a"], ["GET", key], ["OUTSIDE", "INCR", key]], tries=2), "CONFLICT")
    equal([written(app, key), calls(app, key)], [[None, None], 2])
    is_clean(app)


def concurrent_transfers_keep_the_sum(app):
    key, count = begin(app), WORKERS * ROUNDS
    for pipelined in (False, True):
        app.direct("MSET", f"{key}:a", count, f"{key}:b", 0)
        results = run(app, key, [["DECR", f"{key}:a"], ["INCR", f"{key}:b"]], workers=WORKERS, rounds=ROUNDS, pipelined=pipelined)
        assert isinstance(results, list), results
        equal(sorted(results, reverse=True), [[count - n, n] for n in range(1, count + 1)])
        equal(written(app, key), ["0", str(count)])
    assert calls(app, key) > 2 * count, "there was no conflict"


def scripts_are_part_of_it(app):
    key = begin(app)
    script = ["SCRIPT", f"return redis.call('incr', KEYS[1]) -- {key}", key]  # no node knows it at first
    fails_with(run(app, key, [script], fail="error"), "on purpose")
    equal([run(app, key, [["INCR", key], script]), app.direct("GET", key)], [[[1, 2]], "2"])


def a_cut_anywhere_commits_once(app):
    app.connect()
    for place in (Place.INSIDE_REQUEST, Place.AFTER_REQUEST, Place.BEFORE_REPLY, Place.AFTER_REPLY):
        for at in range(3):
            key = uuid.uuid4().hex
            with app.net.cutting(place, word=("BEGIN", f"{key}:a", "COMMIT")[at], times=1):
                equal(run(app, key, two_writes(key), swallow=True), [[1, 1]])
            equal(written(app, key), ["1", "1"])


def ban(app):
    return lambda link: app.net.banned.add(link.session)


def a_connection_lost_before_commit_is_replaced(app):
    app.connect(deadline_ms=SHORT_DEADLINE_MS)
    for swallow, pipelined in ((False, False), (True, False), (False, True)):
        key = uuid.uuid4().hex
        with app.net.cutting(Place.BEFORE_REPLY, word=f"{key}:a", times=1, then=ban(app)):
            equal(run(app, key, two_writes(key), swallow=swallow, pipelined=pipelined), [[1, 1]])
        equal([written(app, key), calls(app, key)], [["1", "1"], 2])
    key = uuid.uuid4().hex
    with app.net.cutting(Place.BEFORE_REPLY, word=f"{key}:a", times=1, then=ban(app)):
        fails_with(run(app, key, two_writes(key), tries=1), "nothing was committed")
    with app.net.cutting(Place.BEFORE_REPLY, word="BEGIN", times=1, then=ban(app)):
        equal(run(app, key, two_writes(key)), [[1, 1]])


def a_closed_connection_is_not_opened_again_inside(app):
    """Outside of a transaction, the libraries would send the next command on a new connection."""
    key = begin(app)
    start(app, key, two_writes(key, [["CLIENT", "SETNAME", key], *gate(key)]), swallow=True)
    wait_at_gate(app, key)
    found = [(node, re.search(rf"^id=(\d+) .*name={key} ", app.cluster.call("CLIENT", "LIST", node=node), re.MULTILINE)) for node in range(3)]
    equal([app.cluster.call("CLIENT", "KILL", "ID", match[1], node=node) for node, match in found if match], [1])
    open_gate(app, key)
    equal([app.driver.receive(), written(app, key), calls(app, key)], [[[1, "OK", 1]], ["1", "1"], 2])


def a_connection_lost_during_commit_is_an_unknown_outcome(app):
    app.connect(deadline_ms=SHORT_DEADLINE_MS)
    for place, outcome, value in ((Place.BEFORE_REPLY, "committed", "1"), (Place.INSIDE_REQUEST, "aborted", None)):
        key = uuid.uuid4().hex
        with app.net.cutting(place, word="COMMIT", times=1, then=ban(app)) as cuts:
            reply = run(app, key, two_writes(key))
        assert isinstance(reply, dict) and [reply.get("id")] == cuts.ids, f"wanted an unknown outcome with the id {cuts.ids}, got {reply}"
        app.settle()
        equal([app.driver.call("TXN", "STATUS", reply["id"]), written(app, key), calls(app, key)], [outcome, [value, value], 1])
        is_clean(app)


def a_bare_begin_is_refused(app):
    """The calls behind it might get another connection."""
    key = begin(app)
    replies = app.driver.ask("pipeline", commands=[["BEGIN"], ["INCR", key], ["COMMIT"]])
    equal(len(replies), 3)
    for reply in replies:
        fails_with(reply, "BEGIN needs a pinned connection")
    equal(app.direct("GET", key), None)
    is_clean(app)


def a_wrong_password_is_reported(app):
    app.open(password="wrong")
    reply = app.driver.ask("transaction", commands=[], workers=1, rounds=1, tries=100, swallow=False, pipelined=False, fail="")
    assert isinstance(reply, dict) and re.search("WRONGPASS|invalid username-password", reply["error"]), reply
    assert len(app.net.links) < 10, "it was retried"


def the_local_cache_is_not_used(app):
    key = begin(app, resp3=True, cache=True)
    app.direct("SET", key, "old")
    equal(run(app, key, [["OUTSIDE", "GET", key], ["SET", key, "new"], ["GET", key]]), [["OK", "new"]])
    assert app.net.answered("TRACKING") or app.name == "redis-py", "the client has no cache"  # redis-py 5.0 has none


def the_prefix_of_keys_applies(app):
    key = begin(app, prefix="shop:")
    app.direct("MSET", f"shop:{key}", "with", key, "without")
    equal(run(app, key, [["GET", key]]), [["with"]])
    if app.name == "Jedis":  # the clients of a JedisPool ignore that option
        equal(run(app, key, [["GET", key]], pooled=True), [["without"]])


def a_jedis_pool_lends_the_connection(app):
    key = begin(app)
    fails_with(run(app, key, two_writes(key), fail="error", pooled=True), "on purpose")
    equal(run(app, key, [*two_writes(key), ["FIRST", "SET", f"{key}:a", "10"]], pooled=True), [[11, 1]])
    equal([written(app, key), app.driver.ask("watch", key=key)], [["11", "1"], 1])


def javascript_reuses_and_frees_its_connections(app):
    command = [app.program.with_name("transaction-test"), f"127.0.0.1:{app.foreign.ports[0]}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=REPLY_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr


def run_transaction_survives_a_killed_node(apps):
    """Without proxies. The functions hide their errors, so a write outside of the transaction would count twice."""
    apps = [app for app in apps if CASES[app.name]]
    cluster, keys = apps[0].cluster, {app: uuid.uuid4().hex for app in apps}
    for app in apps:
        app.connect(nodes=[f"127.0.0.1:{cluster.ports[0]}"])
    for app, key in keys.items():
        start(app, key, two_writes(key, gate(key)), swallow=True)
    for app, key in keys.items():
        wait_at_gate(app, key)
    with cluster.without_node(0):
        for app, key in keys.items():
            equal(written(app, key), [None, None])
            open_gate(app, key)
            equal([app.driver.receive(), written(app, key)], [[[1, 1]], ["1", "1"]])
            assert calls(app, key) > 1, "the function was not called again"


OF_ANY_CLIENT = [
    an_exception_rolls_back,
    the_client_ends_with_the_function,
    the_function_cannot_end_the_transaction,
    other_errors_are_not_retried,
    an_exception_after_a_hidden_conflict_is_retried,
    tries_are_bounded,
    concurrent_transfers_keep_the_sum,
    scripts_are_part_of_it,
    a_bare_begin_is_refused,
]
SHARED = [
    *OF_ANY_CLIENT,
    sees_its_writes_and_hides_them,
    conflicts_are_retried_on_the_same_connection,
    a_cut_anywhere_commits_once,
    a_connection_lost_before_commit_is_replaced,
    a_closed_connection_is_not_opened_again_inside,
    a_connection_lost_during_commit_is_an_unknown_outcome,
    a_wrong_password_is_reported,
]
CASES = {
    "redis-py": [*SHARED, the_local_cache_is_not_used],
    "redis-py asyncio": SHARED,
    "proxy": [case for case in SHARED if case not in (a_closed_connection_is_not_opened_again_inside, a_wrong_password_is_reported)],
    "ioredis": [*SHARED, the_prefix_of_keys_applies, javascript_reuses_and_frees_its_connections],
    "go-redis": [*SHARED, the_local_cache_is_not_used],
    "Jedis": [*SHARED, the_local_cache_is_not_used, the_prefix_of_keys_applies, a_jedis_pool_lends_the_connection],
}
