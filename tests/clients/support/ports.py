"""Hands out free ports, each to only one of the scripts that run at the same time."""

import contextlib
import random
import socket

# Below the kernel's range for outgoing connections.
PORTS = range(10_000, 32_000)
# A TCP port looks free before its server has started, and while that is down. So a script holds the UDP port of that number until it exits.
claims = contextlib.ExitStack()


def free_port(offsets=(0,)):
    """Claims a port P such that P + offset is free for all offsets."""
    for base in random.sample(PORTS, len(PORTS)):
        with contextlib.ExitStack() as held:
            if all(claim(base + offset, held) for offset in offsets):
                claims.push(held.pop_all())
                return base
    raise RuntimeError(f"found no free ports in {PORTS}")


def free_base_port(nodes=3):
    """Claims the ports that `quorate dev --base-port` uses: for clients, peers, the admin API and memcached."""
    return free_port([kind + node for kind in (0, 100, 200, 300) for node in range(nodes)])


def claim(port, held):
    with socket.socket() as probe:
        try:
            held.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
