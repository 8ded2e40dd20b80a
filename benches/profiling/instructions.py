"""Count the instructions that a node executes per command, by function, with valgrind's callgrind. Runs differ by a few percent only.

    cargo build --release
    python3 -m benches.profiling.instructions set:64        # test of `quorate bench`:clients[:pipeline]
    python3 -m benches.profiling.instructions set:64:16 --top 60

Node 1 has all clients and its share of the leaders, and runs under valgrind, about ten times slower than usual. So everything that depends
on time differs from a normal run, such as snapshots and the number of requests per log entry. The kernel's instructions aren't
counted. Needs valgrind (`apt-get install valgrind`).
"""

import argparse
import re
import subprocess
from pathlib import Path

from benches.harness.beside import Client
from benches.harness.cluster import Cluster, Result, bench

SHARDS, VALUE, KEYS = 4, 100, 100_000
LINE = re.compile(r"^\s*([\d,]+) \([^)]*\)\s+(?:[^\s:]+:)?(\S.*?)(?: \[[^\]]*\])?$")


def commands(port: int) -> int:
    return Client(port).info("stats", "total_commands_processed")


def under_callgrind(cluster: Cluster, out: Path) -> None:
    """Restart node 1 under valgrind, with counting switched off."""
    node = cluster.nodes[0]
    node.terminate()
    node.wait()
    valgrind = ["valgrind", "--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no", f"--callgrind-out-file={out}"]
    cluster.nodes[0] = cluster.launched(1, under=valgrind)
    cluster.wait(cluster.port, SHARDS)
    # Every command is slow under valgrind, so keep them out of the slow log.
    Client(cluster.port).call("CONFIG SET slowlog-log-slower-than -1")


def control(cluster: Cluster, *what: str) -> None:
    subprocess.run(["callgrind_control", *what, str(cluster.nodes[0].pid)], check=True, capture_output=True)


def counted(args: argparse.Namespace, cluster: Cluster, out: Path) -> tuple[int, str]:
    name, clients, *depth = args.test.split(":")
    pipeline = int(depth[0]) if depth else 1

    def run(seconds: int) -> list[Result]:
        return bench(args.binary, cluster, [name], int(clients), KEYS, seconds, pipeline)

    run(6)  # Leaders return to the restarted node meanwhile.
    before = commands(cluster.port)
    control(cluster, "-i", "on")
    run(args.seconds)
    control(cluster, "-i", "off")
    count = commands(cluster.port) - before
    control(cluster, "-d")
    return count, f"{out}.1"


def told(args: argparse.Namespace, count: int, file: str) -> None:
    command = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", file]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    most: dict[str, int] = {}
    for line in filter(None, map(LINE.match, text.splitlines())):
        instructions, function = int(line[1].replace(",", "")), line[2]
        most[function] = max(most.get(function, 0), instructions)
    total = most.pop("TOTALS", None) or most.pop("PROGRAM TOTALS")
    print(f"{count} commands, {total / count:.0f} instructions each; with what they call:")
    named = re.compile(r"(?!=>).*(quorate|openraft|mi_malloc|mem(cpy|move))")
    ours = [item for item in most.items() if named.match(item[0])]
    for function, instructions in sorted(ours, key=lambda item: -item[1])[: args.top]:
        print(f"{instructions / count:10.0f}  {function[:150]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("test", metavar="TEST:CLIENTS[:DEPTH]")
    parser.add_argument("--binary", default="target/release/quorate")
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--top", type=int, default=40)
    args = parser.parse_args()
    # Otherwise leaders would come to node 1 for its writes, and leave it for its load.
    cluster = Cluster(args.binary, SHARDS, 1, edit=lambda text: text.replace("[cluster]", '[cluster]\nleaders = "spread"'))
    try:
        cluster.load(KEYS, VALUE)
        out = cluster.dir / "callgrind.out"
        under_callgrind(cluster, out)
        told(args, *counted(args, cluster, out))
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
