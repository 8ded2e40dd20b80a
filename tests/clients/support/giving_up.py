"""The cases of packages.py for "Giving up", "Abandoning a step" and "A cluster that replaces another" in docs/resumable.md."""

import re
import uuid

from support.cuts import Place, has_word
from support.drivers import REPLY_SECONDS, ROOT
from support.expect import equal
from support.ports import free_port
from support.wait import wait_until

SHORT_MS = 300
# Longer than the suite waits for a driver. So a case fails if the client gives up only at the deadline.
LONG_MS = 9 * 60_000
READS_FILES = {
    "redis-py": "python/quorate/_reads.py",
    "redis-py asyncio": "python/quorate/_reads.py",
    "ioredis": "node/src/reads.ts",
    "go-redis": "go/reads.go",
    "Jedis": "java/src/main/java/quorate/jedis/Reads.java",
}


def new_key():
    return uuid.uuid4().hex


def ordinary_error(reply):
    assert isinstance(reply, dict) and reply["error"] and not reply.get("id"), f"wanted an error without an id, got {reply}"


def hang(app):
    for proxy in app.net.proxies:
        proxy.is_silent = True
    app.net.mute_all()


def abandon(app, cuts, *command):
    equal(app.driver.ask("begin", args=command), "OK")
    wait_until("the step is held", lambda: cuts.ids, REPLY_SECONDS)
    equal(app.driver.ask("abandon"), "OK")


def an_abandoned_write_overtakes_no_later_one(app):
    app.connect()
    key = new_key()
    with app.net.cutting(Place.HELD_REQUEST, word="old", times=1) as cuts:
        abandon(app, cuts, "SET", key, "old")
        equal(app.driver.call("SET", key, "new"), "OK")
    equal(app.direct("GET", key), "new")


def a_write_that_was_given_up_at_the_deadline_overtakes_no_later_one(app):
    app.connect(deadline_ms=SHORT_MS)
    key = new_key()
    with app.net.cutting(Place.LATE_REQUEST, word="old", times=1, then=lambda link: app.net.banned.add(link.session)) as cuts:
        equal([app.driver.call("SET", key, "old").get("id")], cuts.ids)
        wait_until("the next write succeeds", lambda: app.driver.call("SET", key, "new") == "OK", REPLY_SECONDS)
    equal(app.direct("GET", key), "new")


def only_writes_wait_for_an_abandoned_step(app):
    app.connect()
    key = new_key()
    app.net.refuses_abandons = True
    with app.net.cutting(Place.HELD_REQUEST, word="old", times=1) as cuts:
        abandon(app, cuts, "SET", key, "old")
        equal(app.driver.call("GET", key), None)
        app.driver.send("call", args=["SET", key, "new"])
        tries = app.net.heard().count(b"ABANDON")
        wait_until("it keeps trying", lambda: app.net.heard().count(b"ABANDON") > tries + 3, REPLY_SECONDS)
        equal(app.direct("GET", key), None)
        app.net.refuses_abandons = False
        equal(app.driver.receive(), "OK")
    equal(app.direct("GET", key), "new")


def an_abandoned_pop_puts_its_element_back(app):
    app.connect()
    for pop in (["BLPOP", "KEY", "0"], ["RPOP", "KEY"], ["BLMPOP", "0", "1", "KEY", "LEFT", "COUNT", "2"]):
        key = new_key()
        app.direct("RPUSH", key, "a", "b")
        app.direct("EXPIRE", key, 3600)
        with app.net.cutting(Place.SILENCE, word=key, times=1) as cuts:
            abandon(app, cuts, *(key if word == "KEY" else word for word in pop))
            wait_until("the step is settled", lambda step=cuts.ids[0]: step in app.net.ended, REPLY_SECONDS)
        equal(app.direct("LRANGE", key, 0, -1), ["a", "b"])
        assert app.direct("TTL", key) > 0, "the key has lost its expiry"


def an_abandoned_pop_takes_no_later_element(app):
    app.connect()
    key = new_key()
    equal(app.driver.ask("begin", args=["BLPOP", key, "0"]), "OK")
    wait_until("the pop is at a node", lambda: any(has_word(link.sent, key) for link in app.net.links), REPLY_SECONDS)
    equal(app.driver.ask("abandon"), "OK")
    equal([app.driver.call("RPUSH", key, "a"), app.driver.call("LPOP", key)], [1, "a"])


def a_read_ends_with_an_ordinary_error_at_the_deadline(app):
    app.connect(deadline_ms=SHORT_MS)
    for op, fields in (("call", {"args": ["GET", "held"]}), ("multi", {"commands": [["GET", "held"], ["TTL", "held"]]})):
        with app.net.cutting(Place.BEFORE_REPLY, word="held", times=1, then=lambda link: app.net.banned.add(link.session)):
            ordinary_error(app.driver.ask(op, **fields))
    assert b"ABANDON" not in app.net.heard(), "a read was abandoned"


def a_read_ends_at_the_timeout_of_the_library(app):
    """The later calls need new connections, and the last client has never reached a node."""
    app.connect(deadline_ms=LONG_MS, timeout_ms=3 * SHORT_MS)
    hang(app)
    for _ in range(2):
        ordinary_error(app.driver.call("GET", "absent"))
    ordinary_error(app.driver.ask("pipeline", commands=[["GET", "absent"], ["MGET", "a", "b"]]))
    app.open(app.net, deadline_ms=LONG_MS, timeout_ms=SHORT_MS)
    ordinary_error(app.driver.call("GET", "absent"))


def reads_with_a_short_timeout_leave_a_node_that_hangs(app):
    app.connect(timeout_ms=3 * SHORT_MS)
    app.net.in_use().is_silent = True
    app.net.mute_all()
    wait_until("a read succeeds", lambda: app.driver.call("GET", "absent") is None, REPLY_SECONDS)


def a_write_outlasts_the_timeout_of_the_library(app):
    app.open(timeout_ms=SHORT_MS)
    key = new_key()
    with app.net.cutting(Place.SILENCE, word=key, times=1):
        equal(app.driver.call("INCR", key), 1)


def the_first_call_waits_for_a_cluster_that_starts(app):
    net = app.network(app.cluster)
    for proxy in net.proxies:
        proxy.is_starting = True
    app.open(net)
    app.driver.send("call", args=["INCR", new_key()])
    wait_until("it keeps trying", lambda: len(net.heard()) > 3 * len(net.proxies), REPLY_SECONDS)
    net.proxies[1].is_starting = False
    equal(app.driver.receive(), 1)


def wrong_addresses_need_no_deadline(app):
    address = f"127.0.0.1:{free_port()}"
    app.open(nodes=[address], deadline_ms=LONG_MS)
    reply = app.driver.call("INCR", new_key())
    ordinary_error(reply)
    assert address in reply["error"], f"the text lacks the address: {reply}"


def a_pause_overflows_no_pool(app):
    app.connect()
    key, count = new_key(), 150
    app.net.in_use().is_silent = True
    app.net.mute_all()
    equal(app.driver.ask("burst", key=key, count=count), [])
    equal(app.direct("GET", key), str(count))


def an_unrelated_cluster_gets_nothing(app):
    app.connect(deadline_ms=SHORT_MS)
    app.net.lead_to(app.foreign)
    key = new_key()
    for _ in range(3):
        assert isinstance(reply := app.driver.call("GET", key), dict), f"a read has got {reply}"
    equal(set(app.net.heard()), {b"HELLO", b"REPLACES"})


def a_cluster_that_replaces_the_old_one_is_used(app):
    """Connections that were open may each fail once. No call waits for the deadline."""
    app.connect(deadline_ms=LONG_MS)
    app.net.lead_to(app.heir)
    key = new_key()
    wait_until("a write succeeds", lambda: isinstance(app.driver.call("INCR", key), int), REPLY_SECONDS)
    equal([app.driver.call("INCR", key), app.heir.call("GET", key), app.direct("GET", key)], [2, "2", None])


def the_list_of_reads_is_that_of_the_nodes(app):
    flags = {name.upper(): flags for name, _, flags, *_ in app.direct("COMMAND")}
    listed = set(re.findall(r"[A-Z][A-Z_.]*[A-Z]", (ROOT / "src/clients" / READS_FILES[app.name]).read_text())) & set(flags)
    equal(listed, {name for name in flags if "readonly" in flags[name]} | {"PING", "MULTI", "EXEC"})


# A proxy has no library.
OF_LIBRARIES = [
    a_read_ends_at_the_timeout_of_the_library,
    a_write_outlasts_the_timeout_of_the_library,
    wrong_addresses_need_no_deadline,
    a_pause_overflows_no_pool,
    the_list_of_reads_is_that_of_the_nodes,
]
CASES = [
    an_abandoned_write_overtakes_no_later_one,
    a_write_that_was_given_up_at_the_deadline_overtakes_no_later_one,
    only_writes_wait_for_an_abandoned_step,
    an_abandoned_pop_puts_its_element_back,
    an_abandoned_pop_takes_no_later_element,
    a_read_ends_with_an_ordinary_error_at_the_deadline,
    reads_with_a_short_timeout_leave_a_node_that_hangs,
    the_first_call_waits_for_a_cluster_that_starts,
    an_unrelated_cluster_gets_nothing,
    a_cluster_that_replaces_the_old_one_is_used,
    *OF_LIBRARIES,
]
