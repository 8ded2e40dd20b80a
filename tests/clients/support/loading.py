"""The cases of packages.py for `get_or_load`. Like tests/client/loading.rs, they spell out the marker, so all languages must agree on it."""

import contextlib
import re
import subprocess
import uuid

from support.cuts import Place
from support.drivers import REPLY_SECONDS, Driver
from support.expect import equal
from support.two_ports import Cluster
from support.wait import wait_until

PREFIX = "\0quorate-lease:"
GRACE_MS = 600_000
LONG_MS = 300_000  # outlasts any case
FILL = ["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1"]


def begin(app, **options):
    app.connect(**options)
    return uuid.uuid4().hex


def start(driver, key, value, op="load", **fields):
    defaults = {"tags": [], "commands": [], "workers": 1, "ttl_ms": LONG_MS, "lease_ms": LONG_MS}
    driver.send(op, key=key, value=value, **defaults | fields)


def load(app, key, value, **fields):
    start(app.driver, key, value, **fields)
    return app.driver.receive()


def counted_query(key):
    """It takes a while, so that other readers meet the lease."""
    return [["INCR", f"{key}:loads"], ["BLPOP", "absent", "0.3"]]


def hold(app, key):
    app.direct("SET", key, PREFIX + uuid.uuid4().hex, "PX", GRACE_MS + LONG_MS)


@contextlib.contextmanager
def slow_loader(app, key, value, lease_ms):
    """Another process, whose load lasts until the list KEY:VALUE gets an element."""
    config = {"nodes": [f"127.0.0.1:{app.cluster.ports[0]}"], "password": app.cluster.password}
    with contextlib.closing(Driver(app.program, config)) as driver:
        start(driver, key, value, lease_ms=lease_ms, commands=[["INCR", f"{key}:begun"], ["BLPOP", f"{key}:{value}", "0"]])
        wait_until("it loads", lambda: app.direct("GETDEL", f"{key}:begun"), REPLY_SECONDS)
        yield driver


def a_hundred_readers_cause_one_load(app):
    key = begin(app, nodes=[f"127.0.0.1:{app.cluster.ports[0]}"])
    equal(load(app, key, "row", workers=100, commands=counted_query(key)), ["row"] * 100)
    equal(app.direct("MGET", key, f"{key}:loads"), ["row", "1"])
    assert 0 < app.direct("PTTL", key) <= LONG_MS


def a_hit_writes_nothing(app):
    key = begin(app, all_options=True)
    app.direct("SET", key, "größe")
    equal(load(app, key, "other"), ["größe"])
    equal([len(app.net.answered(key)), app.net.answered("PX")], [1, []])


def a_dead_loader_is_replaced(app):
    key = begin(app)
    with slow_loader(app, key, "dead", lease_ms=500):
        assert re.fullmatch(PREFIX + "[0-9a-f]{32}", app.direct("GET", key))
    equal(load(app, key, "row", workers=8, commands=counted_query(key)), ["row"] * 8)
    equal(app.direct("MGET", key, f"{key}:loads"), ["row", "1"])


def a_slow_loader_stores_after_a_takeover(app):
    key = begin(app)
    with slow_loader(app, key, "first", lease_ms=1) as first, slow_loader(app, key, "second", LONG_MS):
        assert re.fullmatch(PREFIX + "[0-9a-f]{64}", app.direct("GET", key))
        assert GRACE_MS < app.direct("PTTL", key) <= GRACE_MS + LONG_MS
        app.direct("RPUSH", f"{key}:first", "go")
        equal([first.receive(), app.direct("GET", key)], [["first"], "first"])


def an_old_row_is_not_stored_after_an_invalidation(app):
    key = begin(app)
    equal([load(app, key, "old", commands=[["DEL", key]]), app.direct("GET", key)], [["old"], None])
    for newer in ("new", PREFIX + "0" * 64):
        equal([load(app, key, "old", commands=[["SET", key, newer]]), app.direct("GETDEL", key)], [["old"], newer])


def a_failed_loader_releases_the_lease(app):
    key = begin(app)
    equal([load(app, key, "row", commands=[["LPOP", key]]), app.direct("GET", key)], [{"error": "WRONGTYPE"}, None])


def only_absent_rows_and_markers_are_not_cached(app):
    key = begin(app)
    equal(load(app, key, None), [None])
    for value, stored in ((PREFIX + "x", None), ("", "")):
        equal([load(app, key, value), app.direct("GET", key)], [[value], stored])
    equal(load(app, key, "other"), [""])


def waiting_is_bounded_in_time_and_in_leases(app):
    key = begin(app)
    hold(app, key)
    equal(load(app, key, "row", lease_ms=10), ["row"])
    start(app.driver, key, "row", commands=[["INCR", f"{key}:loads"]])
    wait_until("it stops waiting for ever new leases", lambda: hold(app, key) or app.direct("GET", f"{key}:loads"), REPLY_SECONDS)
    equal(app.driver.receive(), ["row"])
    assert app.direct("GET", key).startswith(PREFIX)


def a_repeated_command_meets_its_own_marker(app):
    key = begin(app)

    def run_first_copy(link):
        [marker] = re.findall(PREFIX + "[0-9a-f]{32}", link.sent.decode())
        app.direct("SET", key, marker, "PX", GRACE_MS + LONG_MS)

    with app.net.cutting(Place.BEFORE_REQUEST, word="NX", times=1, then=run_first_copy):
        equal([load(app, key, "row"), app.direct("GET", key)], [["row"], "row"])


def bad_times_are_refused(app):
    key = begin(app)
    for name in ("ttl", "lease"):
        for bad in (0, -1, 1e30):
            assert load(app, key, "row", **{f"{name}_ms": bad})["error"].startswith(name)
    equal(app.net.answered(key), [])


@contextlib.contextmanager
def own_cluster(app):
    with contextlib.closing(Cluster(app.cluster.folder / uuid.uuid4().hex, 1)) as cluster:
        cluster.wait_ready()
        yield cluster, begin(app, net=app.network(cluster), password=None)
        app.close()


def full_memory_only_prevents_caching(app):
    with own_cluster(app) as (full, key):
        for commands, tags in (([FILL], []), ([], []), ([], ["tag"])):  # at the store, the lease and the tag
            equal([load(app, key, "row", commands=commands, tags=tags), full.call("GET", key)], [["row"], None])


def javascript_has_buffers_and_prefixes(app):
    command = [app.program.with_name("load-test"), f"127.0.0.1:{app.foreign.ports[0]}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=REPLY_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr


SHARED = [
    a_hundred_readers_cause_one_load,
    a_hit_writes_nothing,
    a_dead_loader_is_replaced,
    a_slow_loader_stores_after_a_takeover,
    an_old_row_is_not_stored_after_an_invalidation,
    a_failed_loader_releases_the_lease,
    only_absent_rows_and_markers_are_not_cached,
    waiting_is_bounded_in_time_and_in_leases,
    a_repeated_command_meets_its_own_marker,
    bad_times_are_refused,
    full_memory_only_prevents_caching,
]
CASES = {"redis-py": SHARED, "redis-py asyncio": SHARED, "ioredis": [*SHARED, javascript_has_buffers_and_prefixes]}
