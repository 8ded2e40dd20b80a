"""Runs a cluster under valgrind's callgrind, and reads its profiles."""

import re
import subprocess
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benches.harness.beside import Client
from benches.harness.cluster import Cluster
from benches.harness.peers import TIMEOUT_SECONDS, Figures

VALGRIND = ["valgrind", "--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no", "--collect-systime=yes", "--compress-strings=no"]
# A node stands still while valgrind translates its code or writes a profile, which must cause no election. Heartbeats slow down with the node.
TIMEOUTS = "\n[timeouts]\nheartbeat_ms = 1000\nelection_min_ms = 3000\nelection_max_ms = 4000\n"
# What Rust's allocator calls. mimalloc doesn't call these itself.
ALLOCATIONS = re.compile(r"^cfn=mi_(?:malloc|zalloc|realloc)(?:_aligned)?(?:'\d+)?\ncalls=(\d+)", re.MULTILINE)
# Valgrind hides the vDSO, so these become system calls.
CLOCK_READS = re.compile(r"^cfn=_*clock_gettime\S*\ncalls=(\d+)", re.MULTILINE)
LINE = re.compile(r"^\s*([\d,]+) \([^)]*\)\s+(?:[^\s:]+:)?(\S.*?)(?: \[[^\]]*\])?$")


class CountedCluster(Cluster):
    """Three nodes with one thread each. They count nothing before `start_counting`."""

    def __init__(self, binary: str, shards: int) -> None:
        self.shards, self.dumps = shards, 0
        # Otherwise leaders would come to node 1 for its writes, and leave it for its load.
        super().__init__(binary, shards, 1, TIMEOUTS, edit=lambda text: text.replace("[cluster]", '[cluster]\nleaders = "spread"'))

    def launched(self, node: int, under: Iterable[str] = ()) -> subprocess.Popen[bytes]:
        return super().launched(node, [*VALGRIND, f"--vgdb-prefix={self.dir}/vgdb", f"--callgrind-out-file={self.dir}/profile{node}", *under])

    def start_counting(self) -> None:
        # Every command is slow under valgrind, so keep them out of the slow log.
        Client(self.port).call("CONFIG SET slowlog-log-slower-than -1")
        self.control("instrumentation", "on")
        # Valgrind now translates all code again, for longer than `quorate bench` would wait.
        for port in self.ports[::3]:
            self.wait(port, self.shards)

    def control(self, *words: str) -> None:
        def tell(node: subprocess.Popen[bytes]) -> None:
            command = ["vgdb", f"--vgdb-prefix={self.dir}/vgdb", f"--pid={node.pid}", *words]
            done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
            if done.returncode:
                raise RuntimeError(f"{' '.join(command)} has failed: {done.stderr}")

        with ThreadPoolExecutor(len(self.nodes)) as threads:
            list(threads.map(tell, self.nodes))

    def dump(self) -> list[Path]:
        """Return each node's profile of the time since `control("zero")`."""
        self.control("dump")
        self.dumps += 1
        return [self.dir / f"profile{node}.{self.dumps}" for node in self.numbers]


def totals(profile: Path) -> Figures:
    text = profile.read_text()
    # "totals" would include the system calls from before `control("zero")`.
    head = dict(re.findall(r"^(events|summary): (.*)", text, re.MULTILINE))
    events = dict(zip(head["events"].split(), map(int, head["summary"].split())))
    allocations = sum(map(int, ALLOCATIONS.findall(text)))
    if not allocations:
        raise RuntimeError("the profile has no calls of mimalloc: measure a build that isn't stripped")
    clock_reads = sum(map(int, CLOCK_READS.findall(text)))
    return {"instructions": events["Ir"], "allocations": allocations, "system calls": events["sysCount"] - clock_reads}


def by_function(profile: Path) -> dict[str, int]:
    """Return the instructions of each function, with those of what it calls."""
    command = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", "--show=Ir", "--auto=no", str(profile)]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    most: dict[str, int] = {}
    for line in filter(None, map(LINE.match, text.splitlines())):
        most[line[2]] = max(most.get(line[2], 0), int(line[1].replace(",", "")))
    return most
