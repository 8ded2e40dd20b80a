"""The cases of packages.py for the tags of `get_or_load`. Like tests/client/loading/tags.rs, they spell out the format."""

from support.expect import equal
from support.loading import GRACE_MS, LONG_MS, PREFIX, begin, counted_query, load


def a_del_invalidates_all_values_of_a_tag_and_no_others(app):
    key = begin(app, all_options=True)
    pages = {"a": "x", "b": "xy", "c": "y"}
    for deleted, row, wanted in (("none", "1", "111"), ("none", "2", "111"), ("x", "3", "331"), ("y", "4", "344"), ("b", "5", "354")):
        equal(len(app.driver.ask("multi", commands=[["INCR", f"{key}:row"], ["DEL", key + deleted]])), 2)
        got = [load(app, key + page, row, tags=[key + tag for tag in tags]) for page, tags in pages.items()]
        equal(got, [[value] for value in wanted])


def tagged_entries_have_the_format_of_all_languages(app):
    key = begin(app)
    tags, one, two = [f"{key}b", f"{key}ä"], "1" * 32, "2" * 32
    app.direct("MSET", tags[0], f"quorate-tag:{one}", tags[1], f"quorate-tag:{two}")
    head = f"{PREFIX}[33:{tags[0]}{one}34:{tags[1]}{two}]"
    equal([load(app, key, "row", tags=[tags[1], *tags]), app.direct("GET", key)], [["row"], f"{head}(row)"])
    for value in ("", ")!(", PREFIX):
        app.direct("SET", key, f"{head}({value})")
        equal(load(app, key, "other", tags=tags), [value])
    app.direct("SET", key, f"{head}(row){one}")  # as a client without tags leaves it when it takes the entry for an old marker
    equal(load(app, key, "other", tags=tags), ["other"])


def a_tagged_hit_is_one_read(app):
    key = begin(app)
    tags = [f"{key}:{n}" for n in range(20)]
    load(app, key, "row", tags=tags)
    app.net.steps.clear()
    equal(load(app, key, "other", tags=tags), ["row"])
    [(commands, _)] = [step for step in app.net.steps.copy() if key.encode() in step[0]]
    assert commands.upper().startswith(b"*22\r\n$4\r\nMGET\r\n") and commands.count(b"*") == 1, commands


def a_hundred_readers_replace_an_invalidated_value_once(app):
    key = begin(app, nodes=[f"127.0.0.1:{app.cluster.ports[0]}"])
    load(app, key, "old", tags=[f"{key}:tag"])
    app.direct("DEL", f"{key}:tag")
    equal(load(app, key, "new", tags=[f"{key}:tag"], workers=100, commands=counted_query(key)), ["new"] * 100)
    equal(app.direct("GET", f"{key}:loads"), "1")


def a_value_counts_only_for_the_same_tags(app):
    key = begin(app)
    for value, tags in (("", ""), ("x", "x"), ("both", "xy"), ("plain", "")):
        equal(load(app, key, value, tags=[key + tag for tag in tags]), [value])


def a_row_whose_tag_was_deleted_during_the_load_is_no_hit(app):
    key = begin(app)
    tag = f"{key}:tag"
    for commands in ([["DEL", tag]], [["DEL", tag], ["SET", tag, "quorate-tag:" + "0" * 32]]):
        equal([load(app, key, "old", tags=[tag], commands=commands), load(app, key, "new", tags=[tag])], [["old"], ["new"]])
        app.direct("DEL", key)


def tags_expire_after_their_values(app):
    key = begin(app)
    for name, ttl_ms in (("short", 50), ("long", 100 * LONG_MS), ("short again", 50)):
        load(app, key + name, "row", tags=[key], ttl_ms=ttl_ms)
        left = app.direct("PTTL", key)
        assert max(0, app.direct("PTTL", key + "long")) < left <= 2 * (101 * LONG_MS + GRACE_MS), left
    equal(len(app.net.answered("PEXPIRE")), 1)


def bad_tags_are_refused(app):
    key = begin(app)
    app.direct("SET", f"{key}:data", "7")
    app.direct("RPUSH", f"{key}:list", "7")
    for tag, wanted in ((key, "itself"), (f"{key}:data", "other data"), (f"{key}:list", "WRONGTYPE")):
        assert wanted in load(app, key, "row", tags=[tag])["error"]
    equal(app.direct("MGET", key, f"{key}:data"), [None, "7"])


CASES = [
    a_del_invalidates_all_values_of_a_tag_and_no_others,
    tagged_entries_have_the_format_of_all_languages,
    a_tagged_hit_is_one_read,
    a_hundred_readers_replace_an_invalidated_value_once,
    a_value_counts_only_for_the_same_tags,
    a_row_whose_tag_was_deleted_during_the_load_is_no_hit,
    tags_expire_after_their_values,
    bad_tags_are_refused,
]
