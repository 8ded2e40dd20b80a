"""The data that releases have written, and their answers about it. tests/released/README.md describes the files."""

import subprocess
import sys
import tarfile

from support.nodes import ROOT

FOLDER = ROOT / "tests/released"
# Oldest first. Each has opened the data of the one before, and added to it.
RELEASES = ["aaff6da", "d4924c4", "9d3a160", "cbcbbb2", "39d075c5"]


def unpack(release, folder):
    """Puts a release's data directories where `Nodes` looks for them, and its backup and archive beside them."""
    with tarfile.open(FOLDER / f"data-{release}.tar.xz") as data:
        data.extractall(folder)
    for node in (1, 2, 3):
        (folder / f"quorate-data/node-{node}").rename(folder / f"data{node}")


def wrong_answers(nodes, release, restored=False):
    """Asks about all that this release and those before it have written, and returns a text for each answer that is not the recorded one.
    The nodes need memcached's port."""
    nodes.delete_ready_keys()
    files = [FOLDER / f"expected-{name}.txt" for name in RELEASES[: RELEASES.index(release) + 1]]
    command = [sys.executable, FOLDER / "data.py", "check-restored" if restored else "check", str(nodes.ports[0]), str(nodes.memcached_ports[0]), *files]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    wrong = done.stdout.splitlines()
    assert done.returncode == bool(wrong), f"data.py has exited with {done.returncode}"
    return wrong
