#!/usr/bin/env python3
"""The conformance suite of the proxy and the packages: each write runs once and gets its real reply, wherever its connection is cut.

    QUORATE_BIN=target/debug/quorate python tests/clients/packages.py [python|node|go|java …] [--only TEXT] [--nodes N]

Each package's `check` lints and builds it first, unless QUORATE_DRIVERS names a directory that has LANGUAGE/driver already. That needs Node.js
with npm, Go, and a JDK with Maven. support/drivers.py describes the drivers; the proxy's is among Python's.
The last line is "N passed, M failed".

It takes long: `bash tests/long` runs it.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import sys
import tempfile
import traceback
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from support import conditions, giving_up, loading, loading_together, loading_with_tags, plain_clients, transactions
from support.cuts import FAILURE, PIECE_MAX, Network, Place, encode, has_word
from support.drivers import DRIVERS, REPLY_SECONDS, Driver, build
from support.expect import equal
from support.giving_up import ordinary_error
from support.two_ports import Cluster
from support.wait import wait_until

AROUND_REPLY = [Place.BEFORE_REPLY, Place.INSIDE_REPLY, Place.AFTER_REPLY]
EVERYWHERE = [Place.INSIDE_REQUEST, Place.AFTER_REQUEST, Place.LATE_REQUEST, *AROUND_REPLY]
WRONGTYPE = {"error": "WRONGTYPE"}
WORKERS = 8
SHORT_DEADLINE_MS = 500


def new_key():
    return uuid.uuid4().hex


class App:
    """A driver, with new proxies for each client that it opens."""

    def __init__(self, name, program, cluster, foreign, heir):
        self.name, self.program, self.cluster, self.foreign, self.heir = name, program, cluster, foreign, heir
        self.driver = self.net = None
        self.networks, self.db = [], 0
        self.overrides = {}  # of each config

    def network(self, cluster, tls=False):
        self.networks.append(Network(cluster, tls))
        return self.networks[-1]

    def open(self, net=None, all_options=False, **options):
        self.net = net or self.network(self.cluster, tls=all_options)
        config = {"nodes": self.net.addresses, "password": self.cluster.password}
        if all_options:
            config |= {"user": "shop", "password": "of the shop", "db": 3, "ca": self.cluster.authority, "resp3": True}
        config = {name: value for name, value in (config | options | self.overrides).items() if value is not None}
        self.db = config.get("db", 0)
        if self.driver:
            equal(self.driver.ask("open", config=config), "OK")
        else:
            self.driver = Driver(self.program, config)

    def connect(self, *args, **options):
        self.open(*args, **options)
        equal(self.driver.call("GET", "absent"), None)

    def direct(self, *words):
        """Asks a node, with neither the package nor a proxy."""
        return self.cluster.call(*words, db=self.db)

    def settle(self):
        """Waits until writes no longer wait for an abandoned step, which may take longer than a short deadline."""
        wait_until("the step is settled", lambda: self.driver.call("DEL", "absent") == 0, REPLY_SECONDS)

    def close(self):
        if self.driver:
            self.driver.close()
        self.driver = None
        while self.networks:
            self.networks.pop().close()


# Kinds of replies. `cut` cuts every step of the requests inside it.


def integer(app, key, cut):
    with cut():
        equal(app.driver.call("INCRBY", key, "5"), 5)
    equal(app.direct("GET", key), "5")


def status(app, key, cut):
    with cut():
        equal(app.driver.call("SET", key, "first", "NX"), "OK")
    equal(app.direct("GET", key), "first")


def error(app, key, cut):
    app.direct("RPUSH", key, "a")
    with cut():
        equal(app.driver.call("INCR", key), WRONGTYPE)
    equal(app.direct("LRANGE", key, 0, -1), ["a"])


def read(app, key, cut):
    value = "größe\r\n+DONE 0 0 0 0\r\n"
    app.direct("SET", key, value)
    with cut():
        equal(app.driver.call("MGET", key, "absent"), [value, None])


def large_value(app, key, cut):
    old, new = (os.urandom(PIECE_MAX // 2 + 1000).hex() for _ in range(2))
    app.direct("SET", key, old)
    with cut():
        got = app.driver.call("GETSET", key, new)
        assert got == old, f"wanted {old:.40}…, got {got!s:.200}…"
    assert app.direct("GETDEL", key) == new, "the key lacks the new value"


def batch(op, app, key, cut):
    keys = [f"{key}:{n}" for n in range(8)]  # on several shards
    commands = [["GET", key], ["INCR", key], ["LPOP", key], *(["INCR", other] for other in keys), ["GET", key], ["INCR", key]]
    with cut():
        equal(app.driver.ask(op, commands=commands), [None, 1, WRONGTYPE, *[1] * 8, "1", 2])
    equal(app.direct("MGET", key, *keys), ["2", *["1"] * 8])


def pipeline(app, key, cut):
    batch("pipeline", app, key, cut)


def multi(app, key, cut):
    batch("multi", app, key, cut)


def long_pipeline(app, key, cut):
    count = 1100  # more than one step takes
    with cut(times=3):
        equal(app.driver.ask("pipeline", commands=[["INCR", key]] * count), list(range(1, count + 1)))
    equal(app.direct("GET", key), str(count))


def watch(app, key, cut):
    for number, word in enumerate(("WATCH", "EXEC"), 1):
        with cut(word=word, times=1):
            equal(app.driver.ask("watch", key=key), number)
        equal(app.direct("GET", key), str(number))


def script(app, key, cut):
    source = f"return {{redis.call('incrby', KEYS[1], ARGV[1]), '{key}'}}"  # no node knows it at first
    for total in (2, 4):
        with cut():
            equal(app.driver.ask("script", source=source, keys=[key], args=["2"]), [total, key])
    equal(app.direct("GET", key), "4")


def wait_until_blocked(app, key):
    wait_until("the pop is at a node", lambda: any(has_word(link.sent, key) and not link.is_cut for link in app.net.links), REPLY_SECONDS)


def blocking_pop(app, key, cut):
    with cut():
        app.driver.send("call", args=["BLPOP", key, "0"])
        wait_until_blocked(app, key)
        app.direct("RPUSH", key, "a", "b", "c")
        equal(app.driver.receive(), [key, "a"])
    equal(app.direct("LRANGE", key, 0, -1), ["b", "c"])


def counters(app, key):
    return [int(count or 0) for count in app.direct("MGET", *(f"{key}:{n}" for n in range(WORKERS)))]


def stop_workers(app, key):
    before = counters(app, key)
    wait_until("all workers go on", lambda: all(now > then + 1 for now, then in zip(counters(app, key), before)), REPLY_SECONDS)
    equal(app.driver.ask("stop"), {"acknowledged": sum(counters(app, key)), "errors": 0, "wrong": 0, "first_error": None})


def pool(app, key, cut):
    with cut(word="INCR", times=3) as cuts:
        equal(app.driver.ask("start", key=key, workers=WORKERS), "OK")
        wait_until("the workers are cut off", lambda: len(cuts.ids) == cuts.times, REPLY_SECONDS)
        stop_workers(app, key)


def at_places(kind, places, all_options, app):
    app.connect(all_options=all_options)
    for place in places:
        kind(app, new_key(), partial(app.net.cutting, place))
    equal(app.driver.call("INCR", new_key()), 1)  # no reply is left over


# Other cases


def a_cut_login_keeps_user_database_and_protocol(app):
    for place in (Place.INSIDE_REQUEST, Place.INSIDE_REPLY):
        key = new_key()
        net = app.network(app.cluster, tls=True)
        with net.cutting(place):
            app.open(net, all_options=True)
            equal(app.driver.call("INCR", key), 1)
            equal(app.driver.call("ACL", "WHOAMI"), "shop")
            equal(app.driver.call("GET", "absent"), None)
        equal([app.direct("GET", key), app.cluster.call("GET", key)], ["1", None])
        lacks_resp3 = app.name == "ioredis" and not net.answered("HELLO")
        equal(net.answered("absent")[-1], b"$-1\r\n" if lacks_resp3 else b"_\r\n")


def a_wrong_password_is_an_ordinary_error(app):
    app.open(password="wrong")
    ordinary_error(app.driver.call("INCR", new_key()))


def a_certificate_of_another_authority_is_refused(app):
    app.open(all_options=True, ca=app.foreign.authority, deadline_ms=SHORT_DEADLINE_MS)
    ordinary_error(app.driver.call("INCR", new_key()))
    equal([proxy.heard for proxy in app.net.proxies], [[], [], []])


def one_node_without_a_password_is_enough(app):
    app.connect(app.network(app.foreign), password=None)
    with app.net.cutting(Place.INSIDE_REPLY):
        equal(app.driver.call("INCR", new_key()), 1)


def a_change_during_the_failover_is_a_conflict(app):
    app.connect()
    key = new_key()
    with app.net.cutting(Place.BEFORE_REQUEST, word="EXEC", times=1, then=lambda _: app.direct("SET", key, 100)):
        equal(app.driver.ask("watch", key=key), 101)
    equal(app.direct("GET", key), "101")


def a_failover_alone_is_no_conflict(app):
    app.connect()
    for place in (Place.BEFORE_REQUEST, Place.AFTER_REQUEST, Place.BEFORE_REPLY):
        app.net.steps.clear()
        with app.net.cutting(place, word="EXEC", times=1):
            equal(app.driver.ask("watch", key=new_key()), 1)
        equal(len(app.net.answered("WATCH")), 1)


def a_url_names_several_nodes(app):
    net = app.network(app.cluster)
    net.proxies[0].is_down = net.proxies[1].is_down = True
    app.open(net, nodes=None, password=None, url=f"redis://shop:of%20the%20shop@{','.join(net.addresses)}/3")
    key = new_key()
    equal([app.driver.call("INCR", key), app.driver.call("ACL", "WHOAMI")], [1, "shop"])
    equal(app.cluster.call("GET", key, db=3), "1")


def a_pop_outlasts_a_cut_and_the_limit_for_silence(app):
    app.connect()
    key = new_key()
    app.driver.send("call", args=["BLPOP", key, "3.5"])
    wait_until_blocked(app, key)
    app.net.cut_all()
    equal(app.driver.receive(), None)
    equal([app.direct("RPUSH", key, "a"), app.driver.call("LLEN", key)], [1, 1])


def silent_nodes_are_left(app):
    """One falls silent inside a reply, and the next never greets. Together they outlast the libraries' own timeouts."""
    app.connect()
    second = app.net.proxies[(app.net.proxies.index(app.net.in_use()) + 1) % 3]
    second.is_silent = True
    integer(app, new_key(), partial(app.net.cutting, Place.SILENCE))
    equal(set(second.heard), {b"HELLO"})


def take_down(link):
    link.proxy.is_down = True


def a_foreign_cluster_gets_no_password(app):
    net, [foreign] = app.network(app.cluster), app.network(app.foreign).proxies
    app.connect(net, nodes=[net.addresses[0], foreign.address, net.addresses[1]])
    integer(app, new_key(), partial(net.cutting, Place.BEFORE_REPLY, then=take_down))
    # The proxy may have begun with the last address.
    assert set(foreign.heard) == {b"HELLO", b"REPLACES"} or (app.name == "proxy" and not foreign.heard), foreign.heard


def addresses_are_learned(app):
    net = app.network(app.cluster)
    app.connect(net, nodes=net.addresses[:1])
    for _ in range(2):
        integer(app, new_key(), partial(net.cutting, Place.BEFORE_REPLY, then=take_down))
    assert all(b"STEP" in proxy.heard for proxy in net.proxies), "a node was never used"


def the_first_addresses_may_be_dead(app):
    net = app.network(app.cluster)
    net.proxies[0].is_down = net.proxies[1].is_down = True
    app.connect(net)


def subscribers_subscribe_again(app):
    app.connect(all_options=True)
    channel = new_key()
    equal(app.driver.ask("subscribe", channel=channel), "OK")
    for place in AROUND_REPLY:
        app.net.steps.clear()
        with app.net.cutting(place, times=1):
            app.direct("PUBLISH", channel, "cut")
            wait_until("it has subscribed again", lambda: app.net.answered(channel), REPLY_SECONDS)
        app.direct("PUBLISH", channel, place.name)
        if place is Place.AFTER_REPLY:
            equal(app.driver.ask("message"), "cut")
        equal(app.driver.ask("message"), place.name)


def idle_subscribers_leave_a_silent_node(app):
    app.connect(all_options=True)
    channel = new_key()
    equal(app.driver.ask("subscribe", channel=channel), "OK")
    app.net.steps.clear()
    app.net.mute_all()
    wait_until("it has subscribed again", lambda: app.net.answered(channel), REPLY_SECONDS)
    app.direct("PUBLISH", channel, "later")
    equal(app.driver.ask("message"), "later")


def unknown_outcome(op, app):
    """Only the session that was cut reaches no node. So a library that retried on a new connection would succeed, and be found out."""
    source = "return redis.call('incr', KEYS[1])"
    app.direct("SCRIPT", "LOAD", source)
    app.connect(deadline_ms=SHORT_DEADLINE_MS)
    for place, outcome, value in ((Place.BEFORE_REPLY, "committed", "1"), (Place.INSIDE_REQUEST, "aborted", None)):
        key = new_key()
        word, fields = {
            "call": (key, {"args": ["INCR", key]}),
            "pipeline": (key, {"commands": [["INCR", key], ["INCR", new_key()]]}),
            "multi": ("EXEC", {"commands": [["INCR", key]]}),
            "watch": ("EXEC", {"key": key}),
            "script": (key, {"source": source, "keys": [key], "args": []}),
        }[op]
        with app.net.cutting(place, word=word, times=1, then=lambda link: app.net.banned.add(link.session)) as cuts:
            reply = app.driver.ask(op, **fields)
        is_unknown(reply, cuts)
        app.settle()
        equal(app.driver.call("TXN", "STATUS", reply["id"]), outcome)
        equal([app.driver.call("GET", key), app.direct("GET", key)], [value, value])


def no_id_stands_for_a_part_of_a_pipeline(app):
    """A step takes 1,024 requests at the most. The first or the second one commits, and the client gives up without its replies."""
    app.connect(deadline_ms=SHORT_DEADLINE_MS)
    options = {"keeps_errors": True} if app.name == "ioredis" else {}  # it has an error for each command
    for lost in (0, 1100):
        keys = [new_key() for _ in range(2200)]
        with app.net.cutting(Place.BEFORE_REPLY, word=keys[lost], times=1, then=lambda link: app.net.banned.add(link.session)):
            reply = app.driver.ask("pipeline", commands=[["INCR", key] for key in keys], **options)
        app.settle()
        values = app.direct("MGET", *keys)
        equal([values[lost], values[-1]], ["1", None])
        if isinstance(reply, dict):
            assert "unknown" in reply["error"].lower() and not reply.get("id"), f"one error for all commands has an id: {reply}"
            continue
        in_doubt = [one.get("id") for one, value in zip(reply, values) if value and isinstance(one, dict)]
        equal({app.direct("TXN", "STATUS", step) for step in set(in_doubt)}, {"committed"})
        for one, value in zip(reply, values):
            assert value or (isinstance(one, dict) and not one.get("id")), f"a write that never ran has got {one}"


def no_write_runs_behind_a_failure(app):
    """The pipeline is longer than a piece. Its requests have 64 bytes each, so pieces and the libraries' buffers end between two of them."""
    app.connect()
    key, failing, read = new_key(), ["SETRANGE", "k" * 17, "600000000", "x"], ["GET", "k" * 44]
    equal({len(encode([word.encode() for word in request])) for request in (failing, read)}, {64})
    with app.net.cutting(Place.HELD_REQUEST, word="SETRANGE", times=1):  # by the failover, the library has written all
        replies = app.driver.ask("pipeline", commands=[failing, *[read] * (PIECE_MAX // 64), ["INCR", key]])
    assert "same pipeline" in str(replies[-1]), f"the write has got {replies[-1]}"
    equal(app.driver.call("INCR", key), 1)


def is_unknown(reply, cuts):
    [step] = cuts.ids
    assert isinstance(reply, dict) and reply.get("id") == step, f"wanted an unknown outcome with the id {step}, got {reply}"
    assert step in reply["error"] and "unknown" in reply["error"].lower(), f"the text lacks the id or the word unknown: {reply}"


def a_fail_frame_ends_the_attempts(app):
    app.connect()
    key = new_key()
    with app.net.cutting(Place.FAIL_FRAME, times=1) as cuts:
        reply = app.driver.call("INCR", key)
    is_unknown(reply, cuts)
    assert FAILURE in reply["error"], f"the text lacks the reason: {reply}"
    equal(app.driver.call("INCR", key), 2)


def closing_says_quit(app):
    """Otherwise the cluster keeps the connection's last reply for ten minutes."""
    app.connect()
    key = new_key()
    equal(app.driver.call("INCR", key), 1)
    with app.net.cutting(Place.AFTER_REQUEST, word="QUIT", times=1) as cuts:
        app.open(app.net)
        wait_until("the proxy sees QUIT", lambda: cuts.ids)


def scripts_survive_a_restart_of_all_nodes(apps):
    """ioredis sends a script's text once for each socket, and never sees NOSCRIPT inside MULTI."""
    cluster, keys = apps[0].cluster, {app: new_key() for app in apps}

    def count(app):
        source, options = f"return redis.call('incr', KEYS[1]) -- {keys[app]}", {"multi": True} if app.name == "ioredis" else {}
        return app.driver.ask("script", source=source, keys=[keys[app]], args=[], **options)

    for app in apps:
        app.connect(nodes=[f"127.0.0.1:{port}" for port in cluster.ports])
        equal(count(app), 1)
    cluster.restart()
    equal({app.name: [count(app), count(app)] for app in apps}, {app.name: [2, 3] for app in apps})


def all_survive_a_killed_node(apps):
    """Without proxies. It comes last, since the node stays dead."""
    cluster, keys = apps[0].cluster, {app: new_key() for app in apps}
    for app, key in keys.items():
        app.connect(nodes=[f"127.0.0.1:{cluster.ports[0]}"])
        equal(app.driver.ask("start", key=key, workers=WORKERS), "OK")
    wait_until("all workers write", lambda: all(all(counters(app, key)) for app, key in keys.items()))
    cluster.processes[0].kill()
    cluster.processes[0].wait()
    for app, key in keys.items():
        stop_workers(app, key)
        app.driver.finish()


KINDS = [integer, status, error, read, large_value, pipeline, multi, watch, script, blocking_pop, pool]
OTHERS = [
    a_cut_login_keeps_user_database_and_protocol,
    a_wrong_password_is_an_ordinary_error,
    a_certificate_of_another_authority_is_refused,
    one_node_without_a_password_is_enough,
    a_change_during_the_failover_is_a_conflict,
    a_failover_alone_is_no_conflict,
    a_url_names_several_nodes,
    a_pop_outlasts_a_cut_and_the_limit_for_silence,
    silent_nodes_are_left,
    a_foreign_cluster_gets_no_password,
    addresses_are_learned,
    the_first_addresses_may_be_dead,
    subscribers_subscribe_again,
    idle_subscribers_leave_a_silent_node,
    a_fail_frame_ends_the_attempts,
    closing_says_quit,
    no_id_stands_for_a_part_of_a_pipeline,
    no_write_runs_behind_a_failure,
]
CASES = {
    **{f"cut_{kind.__name__}": partial(at_places, kind, EVERYWHERE, False) for kind in KINDS},
    **{f"cut_{kind.__name__}_with_tls_user_database_resp3": partial(at_places, kind, AROUND_REPLY, True) for kind in KINDS},
    "cut_long_pipeline": partial(at_places, long_pipeline, AROUND_REPLY, False),
    "cut_header_and_error_line": partial(at_places, integer, [Place.INSIDE_HEADER, Place.ERROR_LINE], False),
    **{case.__name__: case for case in OTHERS},
    **{f"giving_up_{case.__name__}": case for case in giving_up.CASES},
    **{f"unknown_outcome_of_{op}": partial(unknown_outcome, op) for op in ("call", "pipeline", "multi", "watch", "script")},
}


def cases_of(library, only):
    loads = [*loading.CASES[library], *loading_with_tags.CASES, *loading_together.CASES] if library in loading.CASES else []
    cases = CASES | {f"get_or_load_{case.__name__}": case for case in loads}
    cases |= {f"run_transaction_{case.__name__}": case for case in transactions.CASES[library]}
    cases |= {f"run_transaction_of_plain_client_{case.__name__}": case for case in plain_clients.cases_of(library)}
    cases |= {f"conditions_{case.__name__}": case for case in conditions.CASES[library]}
    left_out = [a_url_names_several_nodes, *giving_up.OF_LIBRARIES] if library == "proxy" else []
    return [(name, case) for name, case in cases.items() if only in f"{library}: {name}" and case not in left_out]


def passes(name, test):
    try:
        test()
    except Exception:
        print(f"FAILED  {name}\n{traceback.format_exc(chain=False)[:4000]}\n", end="", flush=True)
        return False
    print(f"ok      {name}\n", end="", flush=True)
    return True


def run_case(app, case):
    try:
        try:
            case(app)
        finally:
            violations = [violation for net in app.networks for violation in net.violations]
            assert not violations, f"the client breaks the protocol: {violations}"
    except Exception:
        app.close()  # it may still be busy with a request
        raise
    while len(app.networks) > 2:
        app.networks.pop(0).close()


def run_all(programs, folder, only, nodes):
    with ThreadPoolExecutor(len(programs)) as threads, contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster(folder / "own", nodes, "secret")))
        foreign = stack.enter_context(contextlib.closing(Cluster(folder / "foreign", 1)))
        heir = stack.enter_context(contextlib.closing(Cluster(folder / "heir", 1, "secret")))
        for one in (cluster, foreign, heir):
            one.wait_ready()
        heir.call("QUORATE", "BACKUP", "REPLACES", cluster.call("HELLO", "CLUSTER-ID").split()[0], "YES")
        cluster.call("ACL", "SETUSER", "shop", "on", ">of the shop", "~*", "&*", "+@all")
        apps = [stack.enter_context(contextlib.closing(App(name, program, cluster, foreign, heir))) for name, program in programs.items()]
        cases = {app: cases_of(app.name, only) for app in apps}
        for remaining in cases.values():
            stack.callback(remaining.clear)  # ends the threads after an interrupt

        def run_cases(app):
            return [passes(f"{app.name}: {name}", partial(run_case, app, case)) for name, case in cases[app]]

        results = [result for part in threads.map(run_cases, apps) for result in part]
        for case in (
            *loading_together.OF_ALL,
            transactions.run_transaction_survives_a_killed_node,
            scripts_survive_a_restart_of_all_nodes,
            all_survive_a_killed_node,
        ):
            if only in case.__name__:
                results.append(passes(case.__name__, partial(case, apps)))
        assert results, f"no case has {only!r} in its name"
        return results


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("languages", nargs="*", default=list(DRIVERS))
    parser.add_argument("--only", default="", metavar="TEXT", help="only the cases whose names contain this")
    parser.add_argument("--nodes", type=int, choices=range(3, 10), default=3, help="with more than three, each lacks some keys")
    args = parser.parse_args()
    if not set(args.languages) <= set(DRIVERS):
        parser.error(f"the languages are {', '.join(DRIVERS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as name, ThreadPoolExecutor() as threads:
        folder = pathlib.Path(name)
        given = pathlib.Path(os.environ.get("QUORATE_DRIVERS", name))
        homes = {language: given / language for language in args.languages if (given / language / "driver").exists()}
        missing = [language for language in args.languages if language not in homes]
        results = list(threads.map(lambda language: passes(f"{language}: check", partial(build, language, folder / language)), missing))
        homes |= {language: folder / language for language, is_built in zip(missing, results) if is_built}
        programs = {library: home / program for language, home in homes.items() for library, program in DRIVERS[language].items()}
        if programs:
            results += run_all(programs, folder, args.only, args.nodes)
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
