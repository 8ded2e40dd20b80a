"""Runs `quorate proxy`."""

import contextlib
import re
import subprocess


class Proxy:
    """Listens on a free port of loopback, with the default options. Its warnings go to standard error."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, nodes: list[int]) -> None:
        addresses = ",".join(f"127.0.0.1:{port}" for port in nodes)
        command = [binary, "proxy", "--listen", "0", "--metrics", "127.0.0.1:0", "--addr", addresses, "--log", "warn"]
        self.process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(self.process.kill)
        assert self.process.stdout
        line = self.process.stdout.readline()
        if not (found := re.search(r"listens at \S+:(\d+); metrics at \S+:(\d+)/", line)):
            raise RuntimeError(f"the proxy does not start: {line!r}")
        self.port, self.metrics_port = map(int, found.groups())
