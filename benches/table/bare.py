"""Builds and starts bare.c, which shows what three replicas can do on this machine at best."""

import contextlib
import pathlib
import subprocess
import tempfile

from benches.harness.cluster import free_ports, load
from benches.harness.peers import KEYS, VALUE, Target
from benches.speed.cloud import Cloud

# Batches in flight. Without delays, the processor is the limit, so batches should be large. With delays, none should wait for another.
DEPTH, CLOUD_DEPTH = 1, 8


def start_bare(stack: contextlib.ExitStack, cloud: Cloud | None) -> Target:
    """Start a leader and two followers, and set the keys."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bare."))
    subprocess.run(["cc", "-O2", "-pthread", "-o", f"{folder}/bare", pathlib.Path(__file__).with_suffix(".c")], check=True)

    def start(port: int, *more: int) -> None:
        command = [*(cloud.slow_disk if cloud else ()), f"{folder}/bare", f"{folder}/{port}.log", *map(str, (port, *more))]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        if not (process.stdout and process.stdout.readline()):
            raise RuntimeError(f"bare.c does not start on port {port}")

    leader, *ports = free_ports(5)
    followers, links = ports[:2], ports[2:]
    for port in followers:
        start(port)
    if cloud:
        stack.enter_context(cloud.links(dict(zip(links, followers))))
        start(leader, *links, CLOUD_DEPTH)
    else:
        start(leader, *followers, DEPTH)
    load(leader, KEYS, VALUE)
    return Target([leader])
