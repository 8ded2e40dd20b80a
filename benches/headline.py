#!/usr/bin/env python3
"""Measure the README's table: three Quorate nodes beside Valkey and beside the limit, all on this machine, in turns.

    python3 benches/headline.py target/release/quorate [--valkey PATH]       # about six minutes
    python3 benches/headline.py target/release/quorate --all --before OLD    # also pipelines, BullMQ and costs, and beside another build
    python3 benches/headline.py target/release/quorate --rows 'set,cloud*'   # only these rows
    python3 benches/headline.py target/release/quorate --scaling             # Quorate beside itself: more shards, more threads

- Quorate has three nodes, `reads = "local"`, and four shards or `shards = "auto"`. Clients are at node 1 unless a row says otherwise, and
  write until the leaders have settled.
- The limit is table/bare.c: three replicas that do only what a durable write can't avoid. All its clients are at the leader.
- "One Valkey" has no replica. It syncs every write, but for `GET` without pipelines it stores nothing.
- Valkey with `WAITAOF 1 1` is a primary with two replicas that all sync every write, so it is as durable as Quorate.

`quorate bench` puts the load on all of them: 100,000 keys with values of 100 bytes. Prints Markdown tables of medians. A ratio is the median
of the ratios within each turn, with their range. Needs Linux and `cc`, and npm for BullMQ. The data goes to $TMPDIR, which should be on the
disk that you want to measure.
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

from benches.harness.cluster import Cluster, free_ports
from benches.harness.peers import Run, Test, add_turn_options, in_turns, median, positive, ratios, servers, start_quorate, with_range
from benches.table.measuring import Results, measure
from benches.table.printing import print_tables
from benches.table.rows import EXEC, GET, README, ROWS, SET, SHARDS, Program, Server, chosen

MANY_SHARDS = 32
PIPELINED = Test("set", 64, 16)
NO_VALKEY = """{path} is no program that can be run. Install Valkey, and name its server with --valkey unless it is on the PATH:
    apt install valkey-server      # Debian 13, Ubuntu 24.04 or later; this also starts a service, which isn't needed
    micromamba create -p ./valkey -c conda-forge valkey-server      # then --valkey valkey/bin/valkey-server
Other ways: https://valkey.io/download/"""


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def knows_auto(binary: str) -> bool:
    try:
        Cluster(binary, "auto", ports=free_ports(3)).close()
    except RuntimeError as error:
        if 'invalid type: string "auto"' not in str(error):
            raise
        return False
    return True


def uses(args: argparse.Namespace, *wanted: Server) -> bool:
    return any(server in wanted and server not in args.absent for row in args.rows.values() for server in row.beside)


def beside_others(args: argparse.Namespace) -> None:
    notes = [f"Before: {output(args.before, '--version')}."] if args.before else []
    if uses(args, Server.AUTO) and not knows_auto(args.binary):
        args.absent.add(Server.AUTO)
        notes.append(f'{args.binary} lacks `shards = "auto"`, so its columns are left out.')
    if any(row.is_across for row in args.rows.values()) and "--across-shards" not in output(args.load, "bench", "--help"):
        args.rows = {name: row for name, row in args.rows.items() if not row.is_across}
        notes.append(f"{args.load} lacks `bench --across-shards`, so the row `cross` is left out. Name a newer build with --load.")
    if uses(args, Server.SYNCED, Server.PLAIN):
        notes.append(f"{output(args.valkey, '--version').partition(' sha=')[0]}.")
    results: dict[str, Results] = {}
    try:
        results.update(measure(args, args.rows, args.absent))
    finally:  # a failure or Ctrl-C keeps the finished rows
        print_tables(results)
    for note in notes:
        print(note)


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


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--valkey", metavar="PATH", default="valkey-server")
    parser.add_argument("--before", metavar="PATH", help="another build to compare with")
    parser.add_argument("--no-peers", action="store_true", help='leave out Valkey, the limit and "auto", for a quick comparison with --before')
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--all", action="store_true", help="measure all rows, for 1 s each by default")
    what.add_argument("--rows", type=chosen, default=README, help=f"names or patterns, separated by commas: {', '.join(ROWS)}")
    what.add_argument("--scaling", action="store_true", help="compare numbers of shards and threads instead, in 5 turns by default; needs no Valkey")
    parser.add_argument("--threads", type=positive, default=0, help="per node, unless a row compares them; the node's own choice by default")
    parser.add_argument("--load", metavar="PATH", help="the build whose `quorate bench` puts the load on; the measured one by default")
    add_turn_options(parser, turns=3, seconds=2)
    mode = parser.parse_args()
    if mode.all:
        parser.set_defaults(rows=ROWS, seconds=1)
    if mode.scaling:
        parser.set_defaults(rows={}, turns=5)
    args = parser.parse_args()
    if args.scaling and args.before:
        parser.error("--scaling measures one build, so leave out --before")
    args.load = args.load or args.binary
    args.absent = set() if args.before else {Server.BEFORE}
    if args.no_peers:
        args.absent |= set(Server) - {Server.QUORATE, Server.BEFORE}
    for program in (args.binary, args.load, args.before):
        if program and not shutil.which(program):
            parser.error(f"{program} is no program that can be run; `cargo build --release` builds target/release/quorate")
    if uses(args, Server.SYNCED, Server.PLAIN) and not shutil.which(args.valkey):
        parser.error(NO_VALKEY.format(path=args.valkey))
    for name, row in args.rows.items():
        for program, is_needed in (("cc", Server.LIMIT in row.beside), ("npm", row.work == Program.BULLMQ)):
            if is_needed and not shutil.which(program):
                parser.error(f"the row {name} needs {program}: install it, or choose other --rows")
    return args


def main() -> None:
    args = arguments()
    with servers() as stack:
        if args.scaling:
            beside_itself(args, stack)
        else:
            beside_others(args)
    disk = output("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    print(f"{output(args.binary, '--version')}, {len(os.sched_getaffinity(0))} processors, {disk}, {args.turns} × {args.seconds} s.")
    if disk == "tmpfs":
        print("A sync on tmpfs costs nothing: set TMPDIR to a folder on a disk.")


if __name__ == "__main__":
    main()
