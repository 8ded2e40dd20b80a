"""Three servers of which one at a time is killed: Quorate, or Redis with Sentinel."""

import contextlib
import pathlib
import subprocess
import tempfile

from benches.harness.beside import Client
from benches.harness.cluster import SHARDS_COMMON, Cluster, free_ports
from benches.harness.peers import wait_until

DOWN_AFTER_MS = 3000  # at 1 s, their interval of pings, Sentinels also depose healthy primaries, which loses many writes


class Quorate:
    def __init__(self, stack: contextlib.ExitStack, binary: str, nodes: int = 3) -> None:
        self.cluster = stack.enter_context(contextlib.closing(Cluster(binary, SHARDS_COMMON, ports=free_ports(3 * nodes))))
        self.ports = self.sentinels = self.cluster.ports[::3]
        self.processes = self.cluster.nodes

    def primary(self) -> int:
        """Return a port that has all data."""
        return self.ports[0]

    def restart(self, at: int) -> None:
        self.cluster.restart(at + 1)
        self.cluster.wait(self.ports[at], 1)  # a few probes, since they queue behind the applications


class Redis:
    """A primary, two replicas and three Sentinels. A killed server returns as a replica and copies all data, so none needs a log."""

    def __init__(self, stack: contextlib.ExitStack, program: str) -> None:
        self.stack, self.program = stack, program
        self.folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        ports = free_ports(6)
        self.ports, self.sentinels = ports[:3], ports[3:]
        self.processes = [self.server(port, ports[0]) for port in self.ports]
        wait_until("the replicas have the data", lambda: self.is_replicated(ports[0]))
        settings = [f"monitor mymaster 127.0.0.1 {ports[0]} 2", f"down-after-milliseconds mymaster {DOWN_AFTER_MS}", "failover-timeout mymaster 6000"]
        for port in self.sentinels:
            self.launched(port, [f"sentinel {setting}" for setting in settings], "--sentinel")
        wait_until("the Sentinels know all servers", lambda: all(b"slaves=2,sentinels=3" in self.info(port) for port in self.sentinels))

    def launched(self, port: int, lines: list[str], *options: str) -> subprocess.Popen[bytes]:
        config = self.folder / f"{port}.conf"
        config.write_text("\n".join(["bind 127.0.0.1", f"port {port}", *lines, ""]))
        process = subprocess.Popen([self.program, str(config), *options], cwd=self.folder, stdout=subprocess.DEVNULL)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def server(self, port: int, primary: int) -> subprocess.Popen[bytes]:
        role = [f"replicaof 127.0.0.1 {primary}"] if port != primary else []
        return self.launched(port, ['save ""', f"dbfilename {port}.rdb", "repl-diskless-sync-delay 0", *role])

    @staticmethod
    def info(port: int) -> bytes:
        """Return nothing while a server starts."""
        try:
            return Client(port).call("INFO")
        except ConnectionError:
            return b""

    def is_replicated(self, primary: int) -> bool:
        return self.info(primary).count(b"state=online") == 2

    def named(self) -> list[int]:
        return [int(Client(port).call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").split()[1]) for port in self.sentinels]

    def primary(self) -> int:
        return self.named()[0]

    def restart(self, at: int) -> None:
        wait_until("all Sentinels name a new primary", lambda: self.ports[at] not in self.named())
        self.processes[at] = self.server(self.ports[at], self.primary())
        wait_until("the replicas have the data", lambda: self.is_replicated(self.primary()))
