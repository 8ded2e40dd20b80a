"""Measure how fast clients are that send requests straight to the leaders by the cluster port, for docs/clients.md.

    python3 -m benches.clients.to_leaders target/release/quorate

go-redis sends SET and GET to a cluster of three processes, by its cluster client and by one for the address of node 1, in turns. Prints the
medians. Needs the package `redis`, and Go as standstill.py does.
"""

import argparse
import os
import pathlib
import statistics
import subprocess
import tempfile

from benches.clients.standstill import go_program
from cluster_port import cluster_ports, with_cluster_ports
from support.nodes import Nodes

TURNS = 3
SECONDS = 0.6
CLIENTS = (1, 64)
WAYS = {"one": "one address", "cluster": "cluster port"}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    os.environ["QUORATE_BIN"] = str(pathlib.Path(parser.parse_args().binary).resolve())
    rates: dict[tuple[int, str], list[list[float]]] = {(clients, way): [] for clients in CLIENTS for way in WAYS}
    with tempfile.TemporaryDirectory() as folder:
        program = go_program("rates", folder)
        nodes = Nodes(pathlib.Path(folder), with_cluster_ports)
        try:
            ports = {"one": nodes.ports[:1], "cluster": cluster_ports(nodes)}
            for _ in range(TURNS):
                for (clients, way), found in rates.items():
                    command = [*program, way, str(clients), str(SECONDS), *map(str, ports[way])]
                    found.append([float(rate) for rate in subprocess.check_output(command, text=True).split()])
        finally:
            nodes.stop()
    print("| clients | way | `SET` a second | `GET` a second |\n|--:|---|--:|--:|")
    for (clients, way), found in rates.items():
        sets, gets = (statistics.median(column) for column in zip(*found))
        print(f"| {clients} | {WAYS[way]} | {sets:,.0f} | {gets:,.0f} |")


if __name__ == "__main__":
    main()
