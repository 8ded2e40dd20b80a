#!/usr/bin/env python3
"""Data directories, backups and archives of released versions: this version must open them, and give the same answers.

    QUORATE_BIN=target/debug/quorate python tests/clients/released_data.py [RELEASE…]

For each release in tests/released, it starts three processes on the unpacked directories and compares all answers with the recorded ones. It
does that again after the nodes were killed and have read data that they wrote themselves. Then it restores the release's backup into a new
cluster, and one that it makes from the release's archive into another. Needs the package `redis`.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile

import redis

from support.nodes import Nodes, with_memcached
from support.released import FOLDER, RELEASES, unpack, wrong_answers
from support.wait import wait_until

# Only its cluster was left under rules without XDELAY and the newer policies. The oldest data has no cluster map, and so gets the newest rules.
WITH_OLD_RULES = "d4924c4"
WITHOUT_BACKUPS = "aaff6da"
FIRST_WITH_A_FEED = "9d3a160"


def follows_the_rules_of_the_last_release(nodes):
    """The nodes have finalized the earlier upgrades by themselves, but not the one to this release."""
    client = redis.Redis(port=nodes.ports[0])
    assert client.execute_command("XDELAY", "delayed-after-the-upgrade", "AFTER", 1, "a", "b")
    assert client.config_set("maxmemory-policy", "allkeys-s3fifo", "never-evict", "1")
    before = json.loads(client.execute_command("QUORATE", "UPGRADE"))
    after = json.loads(client.execute_command("QUORATE", "UPGRADE", "FINALIZE"))
    assert after["rules"] == before["rules"] + 1, (before, after)


def feed_goes_on(nodes):
    client = redis.Redis(port=nodes.ports[0], db=7)
    client.set("doc:after-the-upgrade", 1)
    wait_until("the feed has the new key", lambda: "after-the-upgrade" in repr(client.xrevrange("feed", count=1)))


@contextlib.contextmanager
def cluster(folder, kills=False):
    folder.mkdir(exist_ok=True)
    nodes = Nodes(folder, with_memcached, kills)
    try:
        yield nodes
    finally:
        nodes.stop()


def quorate(*words):
    done = subprocess.run([os.environ["QUORATE_BIN"], *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done


def open_directories(release, folder):
    with cluster(folder, kills=True) as nodes:
        wrong = wrong_answers(nodes, release)
        for node in (1, 2, 3):
            nodes.kill(node)
        for node in (1, 2, 3):
            nodes.start(node)
        nodes.wait_ready()
        wrong += wrong_answers(nodes, release)
        if release == WITH_OLD_RULES:
            follows_the_rules_of_the_last_release(nodes)
        if RELEASES.index(release) >= RELEASES.index(FIRST_WITH_A_FEED):
            feed_goes_on(nodes)
        return wrong


def restore(release, backup):
    with cluster(backup.with_name(f"restored-{backup.name}")) as nodes:
        nodes.delete_ready_keys()
        quorate("restore", backup, "--addr", f"127.0.0.1:{nodes.ports[0]}")
        return wrong_answers(nodes, release, restored=True)


def cases(release, folder):
    """Yields the name and the wrong answers of each."""
    unpack(release, folder)
    yield "data directories", open_directories(release, folder)
    if release != WITHOUT_BACKUPS:
        yield "backup", restore(release, folder / "backup")
        quorate("backup", "replay", folder / "replayed", "--archive", folder / "archive")
        yield "archive", restore(release, folder / "replayed")


def main():
    kept = {path.name for path in FOLDER.glob("data-*")}
    assert kept == {f"data-{release}.tar.xz" for release in RELEASES}, f"RELEASES in support/released.py must list {kept}"
    passed = failed = 0
    for release in sys.argv[1:] or RELEASES:
        with tempfile.TemporaryDirectory() as folder:
            for name, wrong in cases(release, pathlib.Path(folder)):
                passed, failed = passed + (not wrong), failed + bool(wrong)
                print(f"{release}, {name}: {f'FAILED with {len(wrong)} wrong answers' if wrong else 'ok'}", *wrong[:20], sep="\n  ", flush=True)
    print(f"{passed} passed, {failed} failed")
    sys.exit(failed > 0)


main()
