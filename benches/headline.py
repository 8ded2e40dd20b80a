#!/usr/bin/env python3
"""Measure the README's table: three Quorate nodes beside Valkey, all on this machine, in turns.

    python3 benches/headline.py target/release/quorate [--valkey PATH]    # about four minutes
    python3 benches/headline.py target/release/quorate --scaling          # Quorate beside itself: more shards, more threads

- Quorate has three nodes, four shards and `reads = "local"`. All clients are at node 1, and write until the leaders have followed them there.
- "One Valkey" has no replica. It syncs every write, but for `GET` it stores nothing.
- Valkey with `WAITAOF 1 1` is a primary with two replicas that all sync every write, so it is as durable as Quorate. It is left out for
  one client, which would mostly wait for the replicas' timer.

`quorate bench` puts the load on all of them: 100,000 keys with values of 100 bytes. Prints a Markdown table of medians. A ratio is the median
of the ratios within each turn, with their range. Needs Linux. The data goes to $TMPDIR, which should be on the disk that you want to measure.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile

if not __package__:  # started by its path, so Python looks for modules in benches/ instead of the repository's root
    sys.path[0] = os.path.dirname(sys.path[0])

from benches.harness.peers import (
    SYNCING,
    Run,
    Test,
    add_turn_options,
    in_turns,
    median,
    positive,
    ratios,
    servers,
    start_quorate,
    start_replicated,
    start_single,
    with_range,
)

SHARDS, MANY_SHARDS = 4, 32
SET, GET, EXEC = Test("set", 64), Test("get", 64), Test("exec2", 64)
PIPELINED = Test("set", 64, 16)
ROWS = {
    "`SET`, 1 client": Test("set", 1),
    "`SET`, 64 clients": SET,
    "`SET`, 256 clients": Test("set", 256),
    "`EXEC` of two keys, mostly cross-shard, 64 clients": EXEC,
    "`WATCH`, read, `EXEC`, 64 clients": Test("watch2", 64),
    "`GET`, linearizable, 64 clients": GET,
}
NO_VALKEY = """{path} is no program that can be run. Install Valkey, and name its server with --valkey unless it is on the PATH:
    apt install valkey-server      # Debian 13, Ubuntu 24.04 or later; this also starts a service, which isn't needed
    micromamba create -p ./valkey -c conda-forge valkey-server      # then --valkey valkey/bin/valkey-server
Other ways: https://valkey.io/download/"""


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def beside_valkey(args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
    synced, plain = start_single(stack, [args.valkey], *SYNCING), start_single(stack, [args.valkey])
    replicated = start_replicated(stack, [args.valkey])
    quorate = start_quorate(stack, args.binary, SHARDS, args.threads)
    rows = []
    for test in ROWS.values():
        durable = [replicated] if test.name == "set" and test.clients > 1 else []
        rows.append([Run(target, test) for target in (quorate, plain if test == GET else synced, *durable)])
    figures = in_turns(args.load, rows, args.turns, args.seconds)
    print("| work | requests/s | p50, ms | one Valkey, requests/s | × one Valkey | × Valkey with `WAITAOF 1 1` |\n|---|--:|--:|--:|--:|--:|")
    for title, (ours, single, *waiting) in zip(ROWS, figures):
        cells = [title, f"{median(ours, 'rate'):,.0f}", f"{median(ours, 'p50_ms'):.2f}", f"{median(single, 'rate'):,.0f}"]
        cells += [with_range(ratios(ours, single, "rate")), with_range(ratios(ours, waiting[0], "rate")) if waiting else ""]
        print(f"| {' | '.join(cells)} |")
    led = min(turn["led_by_node_1"] for row in figures for turn in row[0])
    print(f"\nNode 1 led at least {led} of {SHARDS} shards. {output(args.valkey, '--version').partition(' sha=')[0]}.")


def beside_itself(args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
    by_shards = [start_quorate(stack, args.binary, shards, args.threads) for shards in (MANY_SHARDS, SHARDS)]
    by_threads = [start_quorate(stack, args.binary, SHARDS, threads) for threads in (2, 1)]
    alone = [start_quorate(stack, args.binary, SHARDS, threads, nodes=1) for threads in (2, 1)]
    rows = {
        f"`SET`s a second with {MANY_SHARDS} shards, × {SHARDS} shards": (by_shards, SET, "rate"),
        "processor µs per `SET` with two threads, × one": (by_threads, SET, "processor_us"),
        "the same per `GET`": (by_threads, GET, "processor_us"),
        "the same per `EXEC` of two keys": (by_threads, EXEC, "processor_us"),
        f"one node without replicas, `SET`s a second in pipelines of {PIPELINED.pipeline}, two threads × one": (alone, PIPELINED, "rate"),
    }
    figures = in_turns(args.load, [[Run(target, test) for target in pair] for pair, test, _ in rows.values()], args.turns, args.seconds)
    print(f"| {SET.clients} clients | first | second | ratio |\n|---|--:|--:|--:|")
    for (title, (_, _, field)), (first, second) in zip(rows.items(), figures):
        shown = ",.0f" if field == "rate" else ".1f"
        print(f"| {title} | {median(first, field):{shown}} | {median(second, field):{shown}} | {with_range(ratios(first, second, field))} |")
    many, few = (min(turn["led_by_node_1"] for turn in turns) for turns in figures[0])
    print(f"\nNode 1 led at least {many} of {MANY_SHARDS} shards, and {few} of {SHARDS}.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--valkey", metavar="PATH", default="valkey-server")
    parser.add_argument("--scaling", action="store_true", help="compare numbers of shards and threads instead; needs no Valkey")
    parser.add_argument("--threads", type=positive, default=0, help="per node, unless a row compares them; the node's own choice by default")
    parser.add_argument("--load", metavar="PATH", help="the build whose `quorate bench` puts the load on; the measured one by default")
    add_turn_options(parser, turns=5, seconds=2)
    args = parser.parse_args()
    args.load = args.load or args.binary
    for program in (args.binary, args.load):
        if not shutil.which(program):
            parser.error(f"{program} is no program that can be run; `cargo build --release` builds target/release/quorate")
    if not args.scaling and not shutil.which(args.valkey):
        parser.error(NO_VALKEY.format(path=args.valkey))
    with servers() as stack:
        (beside_itself if args.scaling else beside_valkey)(args, stack)
    disk = output("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    print(f"{output(args.binary, '--version')}, {len(os.sched_getaffinity(0))} processors, {disk}, {args.turns} × {args.seconds} s.")
    if disk == "tmpfs":
        print("A sync on tmpfs costs nothing: set TMPDIR to a folder on a disk.")


if __name__ == "__main__":
    main()
