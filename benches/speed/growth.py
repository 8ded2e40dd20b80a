"""Measure how throughput and latency depend on the number of clients, shards and keys, and draw diagrams of that.

    cargo build --release
    python3 -m benches.speed.growth measure results.tsv     # starts and stops its own clusters on loopback
    python3 -m benches.speed.growth draw results.tsv .      # needs matplotlib

Each figure is the median of `--repeat` runs of `quorate bench` against node 1 of a cluster of three processes. A machine's speed changes
within minutes, so each repetition measures all points of a diagram. Clusters with different numbers of keys run side by side; each is
measured after it has written its snapshots and purged its logs. Where clients and shards vary, node 1 leads all shards.
"""

import argparse
import csv
import pathlib
import statistics
from collections.abc import Callable
from typing import Any

from benches.harness.cluster import CLIENTS_COMMON, KEYS_COMMON, SHARDS_COMMON, Cluster, bench

COLUMNS = ["plot", "test", "shards", "clients", "keys", "per_second", "p50_us", "p99_us"]
TESTS = ["set", "get", "exec2"]
SHARDS = [1, 2, 4, 8, 16]
CLIENTS = [1, 4, 16, 64, 256, 1024]
KEYS = [10_000, 100_000, 1_000_000, 5_000_000]

Row = Callable[[str, int, int, int, Cluster], None]  # (plot, shards, clients, keys, cluster): measures and writes a row for each test


def measure(args: argparse.Namespace) -> None:
    with open(args.results, "w", newline="") as file:
        out = csv.DictWriter(file, COLUMNS, delimiter="\t", extrasaction="ignore")
        out.writeheader()

        def row(plot: str, shards: int, clients: int, keys: int, cluster: Cluster) -> None:
            for result in bench(args.binary, cluster, TESTS, clients, keys, args.seconds):
                fields = {**result, "plot": plot, "shards": shards, "clients": clients, "keys": keys}
                out.writerow(fields)
                print(*(fields[c] for c in COLUMNS), flush=True)
            file.flush()

        for plot in args.plots:
            {"clients": by_clients, "keys": by_keys}[plot](args, row)


def by_clients(args: argparse.Namespace, row: Row) -> None:
    for _ in range(args.repeat):
        for shards in SHARDS:
            cluster = Cluster(args.binary, shards)
            try:
                cluster.gather_leaders()
                for clients in CLIENTS:
                    row("clients", shards, clients, KEYS_COMMON, cluster)
            finally:
                cluster.close()


def by_keys(args: argparse.Namespace, row: Row) -> None:
    clusters: dict[int, Cluster] = {}
    try:
        for keys in KEYS:
            clusters[keys] = Cluster(args.binary, SHARDS_COMMON)
            clusters[keys].load(keys, 100)
        for cluster in clusters.values():
            cluster.rest()
        for _ in range(args.repeat):
            for keys, cluster in clusters.items():
                row("keys", SHARDS_COMMON, CLIENTS_COMMON, keys, cluster)
                cluster.rest()
    finally:
        for cluster in clusters.values():
            cluster.close()


def medians(rows: list[dict[str, str]], plot: str, test: str, by: str, value: str, **only: int) -> list[tuple[int, float]]:
    """Return the median of column `value` for each value of column `by`, in the rows that match `only`."""
    found: dict[int, list[float]] = {}
    for r in rows:
        if r["plot"] == plot and r["test"] == test and all(r[k] == str(v) for k, v in only.items()):
            found.setdefault(int(r[by]), []).append(float(r[value]))
    return sorted((x, statistics.median(values)) for x, values in found.items())


def draw(args: argparse.Namespace) -> None:
    import matplotlib

    matplotlib.use("svg")
    # Make the files reproducible: the same results give the same file.
    matplotlib.rcParams["svg.hashsalt"] = "quorate"
    matplotlib.rcParams["svg.fonttype"] = "none"
    from matplotlib import pyplot

    with open(args.results, newline="") as file:
        rows = list(csv.DictReader(file, delimiter="\t"))

    def panel(axes: Any, title: str, x: str, y: str) -> None:
        axes.set(title=title, xlabel=x, ylabel=y, xscale="log")
        axes.grid(alpha=0.3)
        axes.legend(fontsize="small")

    def save(figure: Any, name: str) -> None:
        figure.tight_layout()
        figure.savefig(pathlib.Path(args.folder) / name, metadata={"Date": None})
        pyplot.close(figure)

    figure, axes = pyplot.subplots(1, len(TESTS), figsize=(13, 4))
    for test, a in zip(TESTS, axes):
        for shards in SHARDS:
            a.plot(*zip(*medians(rows, "clients", test, "clients", "per_second", shards=shards)), "o-", label=f"{shards} shards")
        a.set_ylim(bottom=0)
        panel(a, test.upper(), "clients", "a second")
    save(figure, "throughput.svg")

    figure, axes = pyplot.subplots(1, len(TESTS), figsize=(13, 4))
    for test, a in zip(TESTS, axes):
        for value in ["p50_us", "p99_us"]:
            points = medians(rows, "clients", test, "clients", value, shards=SHARDS_COMMON)
            a.plot(*zip(*((x, y / 1000) for x, y in points)), "o-", label=value[:3])
        a.set_yscale("log")
        panel(a, f"{test.upper()}, {SHARDS_COMMON} shards", "clients", "milliseconds")
    save(figure, "latency.svg")

    figure, a = pyplot.subplots(figsize=(5, 4))
    for test in TESTS:
        a.plot(*zip(*medians(rows, "keys", test, "keys", "per_second")), "o-", label=test.upper())
    a.set_ylim(bottom=0)
    panel(a, f"{CLIENTS_COMMON} clients, {SHARDS_COMMON} shards", "keys", "a second")
    save(figure, "keys.svg")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    m = commands.add_parser("measure")
    m.add_argument("results")
    m.add_argument("--binary", default="target/release/quorate")
    m.add_argument("--seconds", type=int, default=2)
    m.add_argument("--repeat", type=int, default=3)
    m.add_argument("--plots", nargs="+", choices=["clients", "keys"], default=["clients", "keys"])
    m.set_defaults(run=measure)
    d = commands.add_parser("draw")
    d.add_argument("results")
    d.add_argument("folder")
    d.set_defaults(run=draw)
    args = parser.parse_args()
    args.run(args)


if __name__ == "__main__":
    main()
