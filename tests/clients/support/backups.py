"""A cluster with known keys, and the commands that back it up and restore it."""

import contextlib
import os
import pathlib
import random
import subprocess
import tempfile
from collections.abc import Sequence

import redis

from support.expect import equal
from support.nodes import Nodes
from support.s3 import KEY, SECRET


def keys_of(megabytes: int) -> dict[str, bytes]:
    """One shard has so much, and the others have a little."""
    large = {f"{{large}}{n}": random.Random(n).randbytes(100_000) for n in range(megabytes * 10)}
    return large | {f"small:{n}": b"%d" % n for n in range(200)}


class Cluster:
    def __init__(self, stack: contextlib.ExitStack, data: dict[str, bytes]) -> None:
        self.stack, self.binary = stack, os.path.abspath(os.environ["QUORATE_BIN"])
        self.dir = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = Nodes(self.dir)
        stack.callback(nodes.stop)
        stack.callback(nodes.terminate)
        self.address, self.client = f"127.0.0.1:{nodes.ports[0]}", redis.Redis("127.0.0.1", nodes.ports[0])
        self.fill(data)

    def fill(self, data: dict[str, bytes]) -> None:
        self.data = data
        self.client.flushall()
        for key, value in data.items():
            self.client.set(key, value)

    def check_data(self) -> None:
        equal(self.client.dbsize(), len(self.data))
        equal([key for key, value in self.data.items() if self.client.get(key) != value], [])

    def quorate(
        self, *words: str, env: dict[str, str], code: int = 0, says: str = "", stdin: bytes = b"", launcher: Sequence[str] = (), seconds: int = 120
    ) -> bytes:
        """Runs a command without a temporary directory and with no other variables, and returns its output."""
        address = [] if {"verify", "replay", "init", "certificate"} & set(words) else ["--addr", self.address]
        command, pipe = [*launcher, self.binary, *words, *address], subprocess.PIPE
        self.tool = tool = subprocess.Popen(command, env={"TMPDIR": str(self.dir / "missing")} | env, cwd=self.dir, stdin=pipe, stdout=pipe, stderr=pipe)
        self.stack.callback(tool.kill)
        output, errors = tool.communicate(stdin, timeout=seconds)
        said = errors.decode()
        assert tool.returncode == code and says in said, f"{words}: exit code {tool.returncode}: {said}"
        assert not any(secret in said for secret in (KEY, SECRET, "hush", "X-Amz", "x-amz")), said
        return output
