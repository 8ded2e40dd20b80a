"""Tells reads from writes, by the names of the commands in a request. Only the rare paths need that."""

import re
from collections.abc import Iterator

from ._reads import READS

# They concern only the connection, so they have no outcome that could be unknown.
SETUP = {b"HELLO", b"AUTH", b"SELECT", b"CLIENT", b"READONLY", b"QUIT", b"WATCH", b"UNWATCH", b"MONITOR"}
SUBSCRIPTIONS = {kind + verb for kind in (b"", b"P", b"S") for verb in (b"SUBSCRIBE", b"UNSUBSCRIBE")}
HARMLESS = READS | SETUP | SUBSCRIPTIONS
TIMED = READS - {b"XREAD"}
SUBSCRIBERS_PING = b"*2\r\n$4\r\nPING\r\n$21\r\nredis-py-health-check\r\n"
ARRAY, BULK = re.compile(rb"\*(\d{1,10})\r\n"), re.compile(rb"\$(\d{1,10})\r\n")
CUT_HEADER = re.compile(rb"([*$]\d*\r?)?")


def names(request: bytes | bytearray) -> Iterator[bytes]:
    """The request may end anywhere. What is not RESP gets an empty name, and so counts as a write."""
    at = words_left = 0
    while at < len(request):
        if not words_left and (array := ARRAY.match(request, at)):
            at, words_left, is_name = array.end(), int(array[1]), True
        elif words_left and (bulk := BULK.match(request, at)):
            end = bulk.end() + int(bulk[1])
            if is_name and end <= len(request):
                yield bytes(request[bulk.end() : end]).upper()
            at, words_left, is_name = end + 2, words_left - 1, False
        else:
            if not CUT_HEADER.fullmatch(request, at):
                yield b""
            return


def has_write(request: bytes | bytearray) -> bool:
    return not HARMLESS.issuperset(names(request))


def is_atomic(request: bytes | bytearray) -> bool:
    """Whether it is one command, or one transaction."""
    found = list(names(request))
    return len(found) <= 1 or (found[0] == b"MULTI" and {b"EXEC", b"DISCARD"}.isdisjoint(found[:-1]))


def may_time_out(request: bytes) -> bool:
    return request != SUBSCRIBERS_PING and TIMED.issuperset(names(request))
