#!/usr/bin/env python3
"""Writes newer.txt beside it: the commands and options in COMMAND DOCS of newer servers that Redis 7.0 lacks.

    python tests/commands/newer.py PORT_OF_REDIS_7.0 PORT_OF_REDIS_8.8 PORT_OF_VALKEY_9.1

Each line has a command or, as `name|sub`, a subcommand, and then its new options. newer.rs checks that Quorate has each, or lists it as
missing.
"""

import json
import pathlib
import subprocess
import sys


def tokens(arguments):
    for argument in arguments:
        if argument.get("token"):
            yield argument["token"].upper()
        yield from tokens(argument.get("arguments", []))


def options(docs):
    for name, about in docs.items():
        yield name.lower(), set(tokens(about.get("arguments", [])))
        yield from options(about.get("subcommands", {}))


def of_server(port):
    return dict(options(json.loads(subprocess.check_output(["redis-cli", "-p", port, "--json", "COMMAND", "DOCS"]))))


def main():
    old, *newer = map(of_server, sys.argv[1:])
    lines = []
    for name in sorted(set().union(*newer)):
        added = set().union(*(server.get(name, set()) for server in newer)) - old.get(name, set())
        if added or name not in old:
            lines.append(" ".join([name, *sorted(added)]) + "\n")
    pathlib.Path(__file__).with_suffix(".txt").write_text("".join(lines))


main()
