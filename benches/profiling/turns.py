"""Compare builds: run a cluster of each and measure them alternately, since a machine's speed changes within minutes.

    python3 -m benches.profiling.turns before=/path/to/quorate after=/path/to/quorate [--keys 100000] [--turns 5] set:64 set:64:16 get:64
    python3 -m benches.profiling.turns one=/path/to/quorate two=/path/to/quorate@2 set:64      # @2: two threads per node

A test is written TEST:CLIENTS[:PIPELINE], with the test names of `quorate bench -t`. Prints medians of throughput, p50 latency, and the
processor time of all three nodes per command, also in relation to the first build in the same turn, with quartiles. All clusters run on this machine; those that aren't being measured are idle.
"""

import argparse
import statistics

from benches.harness.peers import KEYS, Run, Test, add_reads_option, add_turn_options, in_turns, median, ratios, servers, start_quorate

SHARDS = 4


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", nargs="+", metavar="NAME=BINARY[@THREADS] or TEST")
    parser.add_argument("--keys", type=int, default=KEYS)
    add_turn_options(parser, turns=5, seconds=3)
    add_reads_option(parser)
    parser.add_argument("--load", help="the program that puts the load on; the last build, if nothing is named")
    args = parser.parse_intermixed_args()
    if args.turns < 2:
        parser.error("quartiles need two turns")
    named = [what.split("=", 1) for what in args.what if "=" in what]
    builds = {name: binary.partition("@") for name, binary in named}
    tests = {what: Test.parse(what) for what in args.what if "=" not in what}
    # The same load generator for all builds, so that only the servers differ.
    load = args.load or list(builds.values())[-1][0]
    with servers() as stack:
        targets = {
            name: start_quorate(stack, binary, SHARDS, int(threads or 0), keys=args.keys, reads=args.reads)
            for name, (binary, _, threads) in builds.items()
        }
        rows = [[Run(target, test) for target in targets.values()] for test in tests.values()]
        figures = in_turns(load, rows, args.turns, args.seconds, args.keys)
    print("| test | build | a second | p50, ms | processor, µs each | processor, × the first build |\n|---|---|--:|--:|--:|--:|")
    for test, row in zip(tests, figures):
        for name, turns in zip(builds, row):
            rate, p50, each = (median(turns, field) for field in ("rate", "p50_ms", "processor_us"))
            low, middle, high = statistics.quantiles(ratios(turns, row[0], "processor_us"), n=4)
            print(f"| {test} | {name} | {rate:,.0f} | {p50:.2f} | {each:.1f} | {middle:.2f} ({low:.2f} to {high:.2f}) |")


if __name__ == "__main__":
    main()
