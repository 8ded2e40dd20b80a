#!/usr/bin/env python3
"""Writes src/gateway/catalogue/docs.txt: what redis-server 7.0 replies to COMMAND DOCS. With `--check` it only compares.

docs.txt has a paragraph for each command or, as `name|sub`, subcommand: its name, and a line for each field of COMMAND DOCS. A field
`history` is one change, `VERSION what`. Commands have no `summary`, because Quorate has its own; subcommands have.

Arguments are separated by a space. Each is `name,type` and these marks, in this order:

    ,#N        its key spec        ,+V   since version V         ,?  optional   ,&  each repetition begins with the token
    ,=TOKEN    its token           ,-V   deprecated since V      ,*  multiple   (ARGUMENTS)  what it consists of

The `docs` of a command's declaration are such lines, too. They replace the recorded fields of the same names.

tests/command_info.rs compares the replies with those of a server.
"""

import pathlib
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from record import TIMEOUT_SECONDS, Connection, List, Map, Text, check_version, start_server

DOCS = pathlib.Path(__file__).resolve().parents[2] / "src/gateway/catalogue/docs.txt"
MARKS = {"key_spec_index": "#", "token": "=", "since": "+", "deprecated_since": "-"}
FLAGS = {"optional": "?", "multiple": "*", "multiple_token": "&"}


def plain(reply):
    if isinstance(reply, Map):
        return {plain(k): plain(v) for k, v in reply.pairs}
    if isinstance(reply, List):
        return [plain(item) for item in reply.items]
    if isinstance(reply, bytes):
        return reply.decode()
    if isinstance(reply, Text):
        text = reply.text.removeprefix("(simple) ")
        return text.strip('"')
    return reply


def argument(about):
    """One argument. Fails if Redis has a field that the format lacks."""
    about = dict(about)
    words = [about.pop("name"), about.pop("type")]
    flags, parts = about.pop("flags", []), about.pop("arguments", [])
    words += [MARKS[field] + str(value) for field, value in about.items()]
    words += [FLAGS[flag] for flag in flags]
    text = ",".join(words)
    if set(text) & set(" ()") or text.count(",") != len(words) - 1:
        raise ValueError(f"the format can't express {text}")
    return text + (f"({arguments(parts)})" if parts else "")


def arguments(all):
    return " ".join(map(argument, all))


def paragraphs(docs, below=None):
    """Yields the paragraph of each command, with its name in front to sort them by."""
    for name, about in docs.items():
        lines = [f"summary {about['summary']}"] if below else []
        for field, value in about.items():
            if field == "history":
                lines += [f"history {version} {what}" for version, what in value]
            elif field == "arguments":
                lines.append(f"arguments {arguments(value)}")
            elif field == "doc_flags":
                lines.append(f"doc_flags {','.join(value)}")
            elif field == "subcommands":
                yield from paragraphs(value, name)
            elif field not in ("summary", "since", "group"):
                lines.append(f"{field} {value}")
        if lines:
            yield name, "\n".join([name, *lines]) + "\n"


def main():
    with tempfile.TemporaryDirectory() as directory:
        server, port = start_server(directory)
        try:
            check_version(port)
            connection = Connection(port, 3)
            docs = plain(connection.call([b"COMMAND", b"DOCS"]))
        finally:
            server.terminate()
            server.wait(timeout=TIMEOUT_SECONDS)
    # The licence of Redis's texts, at the top, stays.
    licence = DOCS.read_text().split("\n\n")[0] + "\n"
    text = "\n".join([licence, *(text for _, text in sorted(paragraphs(docs)))])
    if "--check" in sys.argv:
        sys.exit(DOCS.read_text() != text)
    DOCS.write_text(text)


main()
