"""What a client knows about its cluster."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

DEADLINE_SECONDS = 30.0
ADDRESS = re.compile(r"(?:\[([^\s@/]+)\]|([^\s:/,@]+)):(\d{1,5})")


def is_address(text: str) -> bool:
    match = ADDRESS.fullmatch(text)
    return match is not None and 0 < int(match[3]) < 65536


def split(address: str) -> tuple[str, int]:
    if not is_address(address):
        if "@" in address or "/" in address:  # it may have a password
            raise ValueError("a node is given as a URL: write host:port, or use from_url")
        raise ValueError(f"{address!r} is no address of a node: write host:port, or [host]:port for IPv6")
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


@dataclass
class Cluster:
    """What the connections of a client share. It has no lock, so that it survives `fork` and `pickle`."""

    given: list[str]
    deadline: float
    learnt: list[str] = field(default_factory=list, compare=False)
    id: str | None = field(default=None, compare=False)
    preferred: str | None = field(default=None, compare=False)  # where new connections begin

    @classmethod
    def checked(cls, nodes: Iterable[str], deadline: float) -> Cluster:
        given = [nodes] if isinstance(nodes, str) else list(nodes)
        if not [split(address) for address in given]:
            raise ValueError("nodes is empty: give at least one host:port")
        if not 0 < deadline < 600:
            raise ValueError(f"deadline is {deadline}: give seconds above 0 and below 600, after which the cluster may have forgotten a write")
        return cls(given, deadline)

    def addresses(self) -> list[str]:
        return list(dict.fromkeys(self.given + self.learnt))

    def after(self, address: str) -> str:
        known = self.addresses()
        return known[(known.index(address) + 1) % len(known) if address in known else 0]

    def replace(self, old_id: str, new_id: str, address: str) -> None:
        if self.id == old_id:  # another connection may have been first
            self.id, self.learnt, self.preferred = new_id, [], address
