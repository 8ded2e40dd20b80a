"""`status`, `skip` and `retry`."""

import re

from relay_cases.fixture import Fixture, mentions
from support.expect import equal
from support.wait import wait_until


def test_a_commit_that_holds_up_others_is_shown_skipped_and_retried(t: Fixture) -> None:
    relay = t.start()
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.cache.mset({"user:1": "cached", "page": "cached", "ballast": "x" * 2**21})
    t.limit_memory(2**20)
    with t.db.transaction():
        t.sql("INSERT INTO users VALUES (1)")
        t.emit("RPUSH", "jobs", "x" * 2**21)
        xid = t.sql("SELECT pg_current_xact_id()::text")
    t.emit("DEL", "page")
    wait_until("status names the obstacle", lambda: f"held up by transaction {xid}: " in t.run("status"))
    mentions(t.run("status"), "OOM", "waiting commits: 2", "2 rows, 2049 kB")
    mentions(t.run("retry", "--xid", xid, code=1), "isn't skipped")
    t.run("skip", "--xid", xid)
    wait_until("later commits and the rule's deletions pass", lambda: not t.cache.exists("page", "user:1"))
    t.limit_memory(0)
    relay.kill()
    relay.start()
    t.catch_up()
    wait_until("only the skipped commit is left", lambda: "waiting commits: 0\nskipped commits: 1" in t.run("status"))
    assert "held up" not in t.run("status")
    equal((t.jobs(), relay.metric("dead_letters")), ([], 1))
    t.run("retry", "--xid", xid)
    t.wait_until_outbox_is_empty()
    equal([len(job) for job in t.jobs()], [2**21])
    mentions(t.run("skip", "--xid", xid, code=1), "isn't waiting")


def test_a_dead_letter_is_sent_again_once(t: Fixture) -> None:
    t.start()
    t.cache.mset({"jobs": "no list", "text": "no number"})
    for job in ("first", "second", "third"):
        with t.db.transaction():
            t.sql("SELECT quorate.emit_bytes(2, 'APPEND', 'binary', %s)", b"\xff")
            t.emit("RPUSH", "jobs", job)
    t.emit("INCR", "text")
    t.emit("SELECT", 1)
    t.catch_up()
    letters = [letter for letter, _ in t.cache.xrange(f"{t.position}:dead")]
    mentions(t.run("retry", "--letter", letters[1], code=1), "stays", "WRONGTYPE")
    t.cache.delete("jobs")
    t.run("retry", "--letter", letters[1])
    mentions(t.run("retry", "--letter", letters[1], code=1), "no dead letter")
    mentions(t.run("retry", "--all", code=1), "2 dead letters are applied", "2 remain", "can't be emitted")
    equal((t.jobs(), t.client(db=2, decode_responses=False).get("binary")), (["second", "first", "third"], b"\xff" * 3))
    equal([letter for letter, _ in t.cache.xrange(f"{t.position}:dead")], letters[3:])


def test_a_large_dead_letter_is_whole(t: Fixture) -> None:
    t.start()
    t.cache.set("jobs", "no list")
    t.sql("SELECT quorate.emit('RPUSH', 'jobs', repeat('x', 1000)) FROM generate_series(1, 12000)")
    t.catch_up()
    t.cache.delete("jobs")
    mentions(t.run("retry", "--all"), "1 dead letters are applied")
    equal(t.cache.llen("jobs"), 12000)


def test_a_failed_commit_that_fits_no_letter_stays_in_the_outbox(t: Fixture) -> None:
    t.start()
    t.cache.set("jobs", "no list")
    with t.db.transaction():
        t.sql("SELECT quorate.emit('RPUSH', 'jobs', repeat(chr(1), 12 << 20))")  # JSON needs six bytes for each
        receipt = t.receipt()
    mentions(t.outcome(receipt), "failed: ", "WRONGTYPE")
    t.catch_up()
    xid = re.search(r"skipped commits: 1\n  transaction (\d+), .*WRONGTYPE", t.run("status"))
    assert xid, t.run("status")
    t.cache.delete("jobs")
    t.run("retry", "--xid", xid[1])
    t.wait_until_outbox_is_empty()
    equal((t.cache.llen("jobs"), t.dead_letters()), (1, []))
