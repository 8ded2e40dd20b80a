"""Delay packets in a router's network namespace, without netem: python3 delay.py MILLISECONDS

Packets that a rule sends to routing table 80 go through a TUN device, and come back so much later. Prints a line when it is ready, and
ends when its standard input is closed.
"""

import collections
import fcntl
import os
import pathlib
import select
import struct
import subprocess
import sys
import time

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def main() -> None:
    delay, device = int(sys.argv[1]) / 1000, os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN | IFF_NO_PI))
    for name in ("all", "delay"):
        pathlib.Path(f"/proc/sys/net/ipv4/conf/{name}/rp_filter").write_text("0")
    subprocess.run(["sh", "-ec", "ip link set dev delay txqueuelen 10000 up; ip route add default dev delay table 80"], check=True)
    print("ready", flush=True)
    waiting: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        readable = select.select([0, device], [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else None)[0]
        if 0 in readable:
            return
        if readable:
            waiting.append((time.monotonic() + delay, os.read(device, 65536)))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(device, waiting.popleft()[1])


if __name__ == "__main__":
    main()
