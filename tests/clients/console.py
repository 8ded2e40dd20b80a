#!/usr/bin/env python3
"""The console at the admin port, in headless Chromium, while the nodes of a cluster are killed one by one.

    QUORATE_BIN=target/debug/quorate python tests/clients/console.py

With QUORATE_SCREENSHOTS=FOLDER it saves pictures there. The last line is "N passed, M failed"; the exit code is 1 if M > 0. Needs the package
`redis`, and Debian's chromium and chromium-driver.

It takes long: `bash tests/long` runs it.
"""

import contextlib
import re
import socket
import urllib.error
import urllib.parse

import redis

from support.browser import TAB
from support.console import PHONE, Console, run
from support.wait import wait_until

MARKUP = "<img src=x onerror=\"window.owned = 1\"><b>key</b>"
# Enough that some are among the commands whose keys a node looks at.
USES = 5000
# More than the console lets pass.
UNREAD_BYTES = 140 << 20
PASSWORD = "p@ss:wörd"
DESK = {"width": 1280, "height": 1700, "deviceScaleFactor": 1, "mobile": False}


class Page(Console):
    def __init__(self, nodes, browser):
        super().__init__(nodes, browser)
        browser.devtools("Emulation.setDeviceMetricsOverride", **DESK)
        browser.open(f"http://127.0.0.1:{self.port}/")

    def open_with_password(self, host):
        self.browser.open(f"http://default:{urllib.parse.quote(PASSWORD)}@{host}:{self.port}/console")

    def says(self, *parts):
        """Waits until the sentence at the top has these parts."""
        wait_until(f"the page says {parts}", lambda: all(part in self.browser.text("#headline") for part in parts), 60)


def a_healthy_cluster_is_shown_with_all_nodes_and_groups(page):
    page.says("All nodes answer, and all groups have leaders")
    rows = page.browser.run("return [...document.querySelectorAll('#nodes tbody tr')].map(row => row.cells[1].innerText)")
    assert rows == ["up"] * 3, rows
    wait_until("each node may stop", lambda: may_stop(page) == ["yes"] * 3, 30)
    groups = page.browser.text("#groups tbody")
    assert "shard-3" in groups and "coordinator-0" in groups, groups
    assert "3 of 3" in page.browser.text("#live"), page.browser.text("#overview")


def charts_have_axes_and_the_load_of_other_nodes(page):
    client = redis.Redis(port=page.nodes.ports[1])

    def is_shown():
        for _ in range(50):
            client.get("k")
        return page.browser.text("#nodes tbody tr:nth-child(2) td:nth-of-type(4)").endswith("s")

    wait_until("node 2 has a latency", is_shown, 30)
    assert page.browser.run("return document.querySelector('#latency path.node-2').getAttribute('d')")
    marks = page.browser.run("return ['value', 'time'].map(axis => document.querySelectorAll(`#rate text.${axis}`).length)")
    assert min(marks) >= 2, marks


def survivable_failures_and_stuck_transactions_are_shown(page):
    shown = """show({...known, status: arguments[0], transactions: arguments[1].map(age => ({id: `t${age}`, state: "staged", "age-ms": age}))});
        return ["survives", "transactions"].map(id => document.getElementById(id)).map(part => part.hidden ? null : part.innerText);"""
    assert page.browser.run(shown, {}, [3, None]) == [None, None]
    for survives, words in ((2, "2 failures"), (0, "no failure"), (None, "unknown")):
        tile, stuck = page.browser.run(shown, {"survives": survives}, [3, 4000])
        assert words in tile and "t4000" in stuck and "t3" not in stuck, (tile, stuck)


def zones_and_a_standbys_lag_are_shown(page):
    shown = """show({...known, status: arguments[0]});
        return ["zones", "standby"].map(id => document.getElementById(id)).map(part => part.hidden ? null : part.innerText);"""
    assert page.browser.run(shown, {"verdict": {"zones": {"a": None}}}) == [None, None]
    assert "any zone" in page.browser.run(shown, {"verdict": {"zones": {"a": None, "b": None, "c": None}}})[0]
    zones, standby = page.browser.run(shown, {"verdict": {"zones": {"a": "why", "b": None}}, "standby": {"source": "db1:7001", "lag_s": 7}})
    assert "1 of 2 zones" in zones and "not a" in zones and "7 s behind" in standby and "db1:7001" in standby, (zones, standby)


def may_stop(page):
    return page.browser.run("return [...document.querySelectorAll('#nodes tbody tr')].map(row => row.cells[2].innerText)")


def protected_and_evictable_memory_are_shown(page):
    client = redis.Redis(port=page.nodes.ports[0])
    client.config_set("maxmemory-policy", "allkeys-lru", "never-evict", "job:*")
    client.mset({"job:1": "x" * (1 << 20), "page:1": "x" * (2 << 20)})
    wait_until("both are shown", lambda: re.search(r"1\S* MiB\s+and 2\S* MiB evictable", page.browser.text("#protected")), 30)


def names_of_keys_stay_text(page):
    client = redis.Redis(port=page.nodes.ports[0])
    client.config_set("slowlog-log-slower-than", 0)
    client.slowlog_reset()
    for _ in range(0, USES, 500):
        with client.pipeline(transaction=False) as pipe:
            for _ in range(500):
                pipe.get(MARKUP)
            pipe.execute()
    wait_until("the hot key is shown", lambda: MARKUP in page.browser.text("#hot tbody"), 30)
    wait_until("the slow command is shown", lambda: MARKUP in page.browser.text("#slow tbody"), 30)
    names = page.browser.run("return [...document.querySelectorAll('#slow tbody th')].map(cell => cell.innerText)")
    assert names.count("GET") == 1, names
    made = page.browser.run("return [document.images.length, document.querySelectorAll('b').length, typeof window.owned]")
    assert made == [0, 0, "undefined"], made
    wait_until("the throughput is shown", lambda: "p50" in page.browser.text("#traffic"), 30)


def the_page_fits_a_phone_and_the_dark(page):
    page.save("desk")
    page.browser.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
    page.save("desk-dark")
    page.browser.devtools("Emulation.setDeviceMetricsOverride", **PHONE)
    widths = page.browser.run("const root = document.documentElement; return [root.scrollWidth, root.clientWidth]")
    assert widths[0] <= widths[1] <= PHONE["width"], widths
    page.save("phone-dark")
    page.browser.devtools("Emulation.setEmulatedMedia", features=[])
    page.browser.devtools("Emulation.setDeviceMetricsOverride", **DESK)


def all_parts_can_be_reached_by_keyboard(page):
    reached = set()
    for _ in range(12):
        page.browser.press(TAB)
        reached.add(page.browser.run("return document.activeElement.closest('section')?.id ?? ''"))
    assert {"nodes", "groups", "hot", "slow"} <= reached, reached


def a_client_that_takes_no_replies_is_named(page):
    client = redis.Redis(port=page.nodes.ports[0])
    client.set("large", "x" * (4 << 20))
    with socket.create_connection(("127.0.0.1", page.nodes.ports[0])) as greedy:

        def asks_for_more():
            greedy.sendall(b"GET large\r\n" * 4)
            return max(int(row["omem"]) for row in client.client_list()) > UNREAD_BYTES

        wait_until("replies pile up", asks_for_more, 60)
        page.says("Clients of node 1 have not read")
    page.says("All nodes answer")


def a_password_in_the_address_works(page):
    redis.Redis(port=page.nodes.ports[0]).config_set("requirepass", PASSWORD)
    page.open_with_password("127.0.0.1")
    page.says("All nodes answer")


def a_killed_node_is_named(page):
    page.nodes.kill(3)
    page.says("No answer from node 3")
    wait_until("its row says so", lambda: "down" in page.browser.text("#nodes tbody tr:nth-child(3)"), 30)
    assert all("since node 3 can't be counted on" in why for why in may_stop(page)[:2]), may_stop(page)
    page.save("one-node-away")


def the_last_node_says_which_groups_have_no_quorum(page):
    page.nodes.kill(2)
    page.says("No quorum for all groups", "nodes 2 and 3 don't answer")
    assert "Start these nodes" in page.browser.text("#problems")
    page.save("no-quorum")


def a_node_that_is_cut_off_shows_users_what_it_knows(page):
    # Under this name, the browser has never been asked for a password.
    address = f"http://localhost:{page.port}/console"
    opener = page.browser.opener

    def asks_for_no_password():
        with contextlib.suppress(urllib.error.HTTPError), opener.open(address):
            return True
        return False

    wait_until("the node can't check users", asks_for_no_password, 60)
    page.browser.open(address)
    page.says("No quorum for all groups")
    assert page.browser.run("return ['login', 'nodes'].map(id => document.getElementById(id).hidden)") == [False, True]
    page.open_with_password("localhost")
    wait_until("the nodes are shown", lambda: "1 of 3" in page.browser.text("#live"), 30)


def the_page_outlives_its_node(page):
    page.nodes.kill(1)
    page.says("This node doesn't answer")
    assert "node 2" in page.browser.text("#elsewhere a"), "it links to other consoles"


# In this order, because the later ones kill nodes.
TESTS = [
    a_healthy_cluster_is_shown_with_all_nodes_and_groups,
    charts_have_axes_and_the_load_of_other_nodes,
    survivable_failures_and_stuck_transactions_are_shown,
    zones_and_a_standbys_lag_are_shown,
    protected_and_evictable_memory_are_shown,
    names_of_keys_stay_text,
    the_page_fits_a_phone_and_the_dark,
    all_parts_can_be_reached_by_keyboard,
    a_client_that_takes_no_replies_is_named,
    a_password_in_the_address_works,
    a_killed_node_is_named,
    the_last_node_says_which_groups_have_no_quorum,
    a_node_that_is_cut_off_shows_users_what_it_knows,
    the_page_outlives_its_node,
]

run(Page, TESTS)
