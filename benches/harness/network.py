"""Three nodes in network namespaces, with links that can fail. The calling process is their router, and must run under `ISOLATED`."""

import os
import pathlib
import subprocess
import sys

NODES = (1, 2, 3)
# Goes before a command. Its network and all its children vanish when it ends.
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
DELAY = pathlib.Path(__file__).resolve().parents[2] / "tests/support/delay.py"
LINK_FAULTS = {
    "cut": "ip rule add iif v{source} to {target} blackhole",
    "delay": "ip rule add iif v{source} to {target} lookup 80",
    "loss": "iptables -A FORWARD -i v{source} -d {target} -m statistic --mode random --probability 0.2 -j DROP",
}


def host(node: int) -> str:
    return f"10.77.{node}.2"


def inside(node: int) -> list[str]:
    return ["ip", "netns", "exec", f"n{node}"]


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Network:
    def __init__(self, delay_ms: int) -> None:
        """`delay_ms` is what the fault "delay" adds in each direction."""
        if os.getpid() != 1:
            raise RuntimeError(f"the machine's own network must not be changed: run this under {' '.join(ISOLATED)}")
        shell("mount -t tmpfs bench /run; ip link set lo up; echo 1 > /proc/sys/net/ipv4/ip_forward")
        for node in NODES:
            shell(f"""ip netns add n{node}
                ip link add v{node} type veth peer name eth0 netns n{node}
                ip addr add 10.77.{node}.1/24 dev v{node}
                ip link set v{node} up
                ip -n n{node} addr add {host(node)}/24 dev eth0
                ip -n n{node} link set lo up
                ip -n n{node} link set eth0 up
                ip -n n{node} route add default via 10.77.{node}.1""")
        self.delayer = subprocess.Popen([sys.executable, DELAY, str(delay_ms)], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not (self.delayer.stdout and self.delayer.stdout.readline()):
            raise RuntimeError("delays need /dev/net/tun")

    def spoil(self, fault: str, one: int, other: int) -> None:
        for source, target in ((one, other), (other, one)):
            shell(LINK_FAULTS[fault].format(source=source, target=host(target)))

    def mend(self, fault: str, one: int, other: int) -> None:
        for source, target in ((one, other), (other, one)):
            shell(LINK_FAULTS[fault].replace("rule add", "rule del").replace(" -A ", " -D ").format(source=source, target=host(target)))
