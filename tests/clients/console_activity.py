#!/usr/bin/env python3
"""The console's largest keys, prefixes, busiest clients and events, in headless Chromium.

    QUORATE_BIN=target/debug/quorate python tests/clients/console_activity.py

With QUORATE_SCREENSHOTS=FOLDER it saves pictures there. The last line is "N passed, M failed"; the exit code is 1 if M > 0. Needs the package
`redis`, and Debian's chromium and chromium-driver.

It takes long: `bash tests/long` runs it.
"""

import json
import urllib.error

import redis

from support.console import PHONE, Console, run
from support.wait import wait_until

# Without spaces, which the names of clients and users can't have.
MARKUP = "<img/src=x/onerror=window.owned=1><b>x</b>"
PARTS = ["largest", "prefixes", "busiest", "events"]
DESK = {"width": 1280, "height": 2600, "deviceScaleFactor": 1, "mobile": False}
SECONDS = 60


class Page(Console):
    """In a cluster with some keys."""

    def __init__(self, nodes, browser):
        super().__init__(nodes, browser)
        self.client = redis.Redis(port=nodes.ports[0])
        self.client.flushall()
        self.client.mset({f"shop:user:{n}:cart": "x" * 8000 for n in range(500)})
        self.client.mset({f"{MARKUP}:1": "x" * (3 << 20), b"\xff\x00\n" + b"k" * 9000: "x" * (2 << 20)})
        self.client.rpush("shop:queue", *["x" * 1000] * 1000)
        browser.devtools("Emulation.setDeviceMetricsOverride", **DESK)
        self.open()

    def open(self, login=""):
        self.browser.open(f"http://{login}127.0.0.1:{self.port}/console")

    def rows(self, part):
        cells = "return [...document.querySelectorAll(arguments[0])].map(row => [...row.cells].map(cell => cell.textContent))"
        return self.browser.run(cells, f"#{part}:not([hidden]) tbody tr")

    def shows(self, part, text):
        wait_until(f"#{part} shows {text}", lambda: text in self.browser.text(f"#{part}:not([hidden])"), SECONDS)

    def hidden(self):
        return self.browser.run("return arguments[0].filter(id => document.getElementById(id).hidden)", PARTS)


def the_largest_keys_and_prefixes_are_listed(page):
    page.shows("largest", "of 503,")
    largest = [row[:4] for row in page.rows("largest")[:3]]
    binary = "\\xff\\x00\\n" + "k" * 125 + "…"
    assert largest == [[f"{MARKUP}:1", "0", "string", "–"], [binary, "0", "string", "–"], ["shop:queue", "0", "list", "1,000"]], largest
    prefixes = [(row[0], row[2]) for row in page.rows("prefixes")]
    assert [name for name, _ in prefixes] == ["shop:", "shop:user:", f"{MARKUP}:", "(no prefix)"], prefixes
    assert prefixes[:2] == [("shop:", "501"), ("shop:user:", "500")], prefixes


def a_busy_client_of_another_node_comes_first(page):
    client = redis.Redis(port=page.nodes.ports[1], client_name=MARKUP)

    def is_first():
        for _ in range(200):
            client.get("shop:user:1:cart")
        rows = page.rows("busiest")
        return rows and rows[0][:3] + rows[0][6:] == ["127.0.0.1", MARKUP, "default", "1", "2", "get"]

    wait_until("the client is shown", is_first, SECONDS)


def changes_are_listed_once(page):
    page.client.execute_command("ACL", "SETUSER", MARKUP)
    page.client.config_set("maxmemory-policy", "allkeys-lru")
    for text in (f'user "{MARKUP}" was created', 'maxmemory-policy is set to "allkeys-lru"'):
        wait_until(text, lambda text=text: [row[3] for row in page.rows("events") if row[2] == text] == ["1, 2, 3"], SECONDS)


def names_stay_text_and_fit_a_phone(page):
    made = page.browser.run("return [document.images.length, document.querySelectorAll('b').length, typeof window.owned]")
    assert made == [0, 0, "undefined"], made
    page.save("activity")
    page.browser.devtools("Emulation.setDeviceMetricsOverride", **PHONE)
    widths = page.browser.run("const root = document.documentElement; return [root.scrollWidth, root.clientWidth]")
    page.browser.devtools("Emulation.setDeviceMetricsOverride", **DESK)
    assert widths[0] <= widths[1] <= PHONE["width"], widths


def lower_bounds_and_missing_shards_are_marked(page):
    prefix = {"prefix": "a:", "db": 0, "keys": 2, "bytes": 512, "exact": False}
    missing = {"shard": "shard-1", "why": "older release"}
    data = {"keys": 4, "bytes": 1024, "age_ms": 0, "largest": [], "prefixes": [prefix], "missing": [missing]}
    text = page.browser.run("showKeys(arguments[0]); return document.getElementById('prefixes').innerText", data)
    assert "≥ 512 B" in text and "≥ 50 %" in text and "Without shard-1 (older release)." in text, text


def a_user_sees_only_its_keys_and_its_parts(page):
    page.client.execute_command("ACL", "SETUSER", "shop", "on", ">secret", "~shop:user:*", "+quorate", "+scan")
    page.client.config_set("requirepass", "secret")
    page.open("shop:secret@")
    page.shows("largest", "of 500 that you may read")
    page.shows("events", "node 2 has started")
    assert [row[0] for row in page.rows("prefixes")] == ["shop:user:"], page.rows("prefixes")
    assert page.hidden() == ["busiest"], page.hidden()
    text = page.browser.text("main")
    assert not [word for word in (MARKUP, "shop:queue", "allkeys-lru") if word in text], text


def a_lost_node_is_an_event_and_its_keys_are_still_counted(page):
    page.nodes.kill(3)
    page.open("default:secret@")
    page.shows("events", "node 3 is unreachable")
    page.shows("events", "now leads")
    page.shows("busiest", "Without node 3 (no answer).")
    page.shows("largest", "of 503,")
    page.save("activity-one-node-away")


def a_node_that_is_cut_off_tells_events_to_users_and_nothing_to_strangers(page):
    page.nodes.kill(2)
    wait_until("keys and clients are hidden", lambda: page.hidden() == ["largest", "prefixes", "busiest"], SECONDS)
    page.shows("events", "no leader for coordinator-0, coordinator-1, coordinator-2, shard-0, shard-1, shard-2 and 1 more")
    assert "allkeys-lru" not in page.browser.text("#events")
    opener, address = page.browser.opener, f"http://127.0.0.1:{page.port}/console"
    with opener.open(f"{address}/data") as answer:
        assert json.load(answer)["groups"] is None, "strangers get the public part"
    for route in ("keys", "clients", "events"):
        try:
            with opener.open(f"{address}/{route}") as answer:
                status = answer.status
        except urllib.error.HTTPError as error:
            status = error.code
        assert status == 403, (route, status)


# In this order, because the later ones set a password and kill nodes.
TESTS = [
    the_largest_keys_and_prefixes_are_listed,
    a_busy_client_of_another_node_comes_first,
    changes_are_listed_once,
    names_stay_text_and_fit_a_phone,
    lower_bounds_and_missing_shards_are_marked,
    a_user_sees_only_its_keys_and_its_parts,
    a_lost_node_is_an_event_and_its_keys_are_still_counted,
    a_node_that_is_cut_off_tells_events_to_users_and_nothing_to_strangers,
]

run(Page, TESTS)
