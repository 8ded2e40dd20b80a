"""The cases of packages.py for calls of `get_or_load` that get the result of another one's load, in one process or across languages."""

import itertools
import random
import re

from support import loading
from support.drivers import REPLY_SECONDS
from support.expect import equal
from support.loading import FILL, GRACE_MS, LONG_MS, PREFIX, begin, load, own_cluster, start
from support.wait import wait_until

WAITERS = 8
VERSIONS = 150


def begin_load(app, key, value, **fields):
    """Returns when all its workers have read the key."""
    app.net.steps.clear()
    start(app.driver, key, value, "begin_load", **fields)
    equal(app.driver.receive(), "OK")
    read = re.compile(rb"(?i)get\r\n\$32\r\n" + key.encode())
    wanted = fields.get("workers", 1)
    wait_until("they have read", lambda: sum(len(read.findall(commands)) for commands, _ in app.net.steps.copy()) >= wanted, REPLY_SECONDS)


def wait_for_loads(app, counts):
    wait_until(f"the loaders were called {counts} times", lambda: app.driver.ask("loads") == counts, REPLY_SECONDS)


def callers_share_a_result_that_is_not_cached(app):
    """The waiters see no sign of it in the key: as late as they look, a DEL has removed it."""
    for tags in ([], ["tag"]):
        key = begin(app)
        begin_load(app, key, "shared", tags=tags)
        wait_for_loads(app, [1])
        begin_load(app, key, "their own", tags=tags, workers=WAITERS)
        equal(app.net.answered("PTTL"), [])  # none of them polls
        start(app.driver, key + "other", "row")  # gives them the time to take in their replies
        equal(app.driver.receive(), ["row"])
        app.direct("DEL", key)
        equal([app.driver.ask("end_load"), app.driver.ask("end_load")], [["shared"], ["shared"] * WAITERS])


def a_loader_says_that_it_has_found_nothing(app):
    key = begin(app)
    for chain in ("[0-9a-f]{32}!", "[0-9a-f]{32}![0-9a-f]{32}!"):
        equal(load(app, key, None), [None])
        found = app.direct("GET", key)
        assert re.fullmatch(PREFIX + chain, found), found
        assert 0 < app.direct("PTTL", key) <= 2000
        app.direct("PEXPIRE", key, LONG_MS)  # however slow this test is
    equal(load(app, key, "row"), ["row"])


def waiters_learn_that_another_process_has_found_nothing(app):
    for later, wanted in (("!", None), ("!" + "1" * 32, None), ("1" * 32, "their own")):
        key = begin(app)
        marker = PREFIX + "0" * 32 + "!" + "0" * 32
        app.direct("SET", key, marker, "PX", GRACE_MS + LONG_MS)
        begin_load(app, key, "their own", workers=WAITERS)
        wait_until("one polls", lambda: len(app.net.answered("PTTL")) > 3, REPLY_SECONDS)
        app.direct("SET", key, marker + later, "PX", LONG_MS)
        equal(app.driver.ask("end_load"), [wanted] * WAITERS)


def a_call_after_an_invalidation_does_not_wait_for_the_old_load(app):
    key = begin(app)
    tags = [f"{key}:tag"]
    for deleted in (key, *tags):
        begin_load(app, key, "old", tags=tags)
        wait_for_loads(app, [1])
        app.direct("DEL", deleted)
        got = [load(app, key, "new", tags=tags), app.driver.ask("end_load"), load(app, key, "newer", tags=tags)]
        equal(got, [["new"], ["old"], ["new"]])
        app.direct("DEL", key)


def late_callers_do_not_trust_a_load_without_a_lease(app):
    with own_cluster(app) as (full, key):
        load(app, "ballast", "row", commands=[FILL])
        begin_load(app, key, "old")
        wait_for_loads(app, [1])
        begin_load(app, key, "new", workers=WAITERS)
        equal([app.driver.ask("end_load"), full.call("GET", key)], [["old"], None])
        wait_for_loads(app, [1])
        equal(app.driver.ask("end_load"), ["new"] * WAITERS)


def get_or_load_shares_keys_across_languages(apps):
    apps = [app for app in apps if app.name in loading.CASES]
    for first, second in itertools.permutations(apps, 2):
        key = begin(first)
        second.connect()
        tags = [f"{key}:ä", f"{key}:z"]
        begin_load(first, key, None, tags=tags)
        wait_for_loads(first, [1])
        begin_load(second, key, "their own", tags=tags[::-1])
        equal([first.driver.ask("end_load"), second.driver.ask("end_load")], [[None], [None]])
        equal([load(first, key, "old", tags=tags), load(second, key, "other", tags=tags)], [["old"], ["old"]])
        first.direct("DEL", tags[0])
        equal([load(second, key, "new", tags=tags), load(first, key, "other", tags=tags)], [["new"], ["new"]])


def write_versions(direct, key, tags):
    """Each version of the row is followed by a DEL of the key or a tag. KEY:floor tells the readers that it has happened."""
    for version in range(2, VERSIONS):
        direct("SET", f"{key}:row", version)
        direct("DEL", random.choice([key, *tags]))
        direct("SET", f"{key}:floor", version)
        direct("BLPOP", "absent", random.uniform(0.001, 0.08))
        if random.random() < 0.25:
            direct("PEXPIRE", random.choice([key, *tags]), 1)  # as an eviction
    direct("SET", f"{key}:stop", 1)


def get_or_load_returns_no_stale_row_in_a_race(apps):
    apps = [app for app in apps if app.name in loading.CASES]
    for names in ("", "xy") if apps else ():
        key, *_ = [begin(app, nodes=[f"127.0.0.1:{random.choice(app.cluster.ports)}"]) for app in apps]
        tags = [key + name for name in names]
        apps[0].direct("MSET", f"{key}:row", 1, f"{key}:floor", 1)
        for app in apps:
            app.driver.send("race", key=key, tags=tags, leases_ms=[5] * 3 + [LONG_MS] * 4)
        write_versions(apps[0].direct, key, tags)
        for app in apps:
            calls = app.driver.receive()
            assert isinstance(calls, list), calls
            for floor, got, last, _ in calls:
                fresh = [str(version) if version % 4 else None for version in range(int(floor), int(last) + 1)]
                assert got in fresh, f"{app.name} got {got} after the invalidation of all before {floor}"
            assert sum(not loads for *_, loads in calls) > VERSIONS / 10, f"too few results of {app.name} were cached or shared"


CASES = [
    callers_share_a_result_that_is_not_cached,
    a_loader_says_that_it_has_found_nothing,
    waiters_learn_that_another_process_has_found_nothing,
    a_call_after_an_invalidation_does_not_wait_for_the_old_load,
    late_callers_do_not_trust_a_load_without_a_lease,
]
OF_ALL = [get_or_load_shares_keys_across_languages, get_or_load_returns_no_stale_row_in_a_race]
