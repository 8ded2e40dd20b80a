"""What the keys of `get_or_load` hold: values, markers and the tokens of tags. docs/cache-loading.md has the formats."""

import re
import secrets
from collections.abc import Sequence

PREFIX = b"\0quorate-lease:"
TAGGED = PREFIX + b"["  # begins like a marker, so that a client without tags never takes it for a value
TOKEN_PREFIX = b"quorate-tag:"
DIGITS = 32
NO_TOKEN = b"-" * DIGITS
NOTHING = b"!"  # follows the marker of a loader that has found nothing
CHAIN_BYTES_MAX = 4096
NAME_LENGTH = re.compile(rb"(\d{1,10}):")


def random_digits() -> bytes:
    return secrets.token_hex(DIGITS // 2).encode()


def _digits_of(tag: bytes, token: bytes | None) -> bytes:
    if token is None:
        return NO_TOKEN
    if not token.startswith(TOKEN_PREFIX) or len(token) != len(TOKEN_PREFIX) + DIGITS:
        raise ValueError(f"the tag {tag!r} holds other data: give tags keys of their own, and invalidate them with DEL")
    return token.removeprefix(TOKEN_PREFIX)


class Stamp:
    """The tags of a call with their tokens at one moment. Only what was written under the same stamp counts for the call."""

    def __init__(self, tags: Sequence[bytes] = (), tokens: Sequence[bytes | None] = ()) -> None:
        self.tags, self.tokens = tags, tokens
        pairs = b"".join(b"%d:%s%s" % (len(tag), tag, _digits_of(tag, token)) for tag, token in zip(tags, tokens, strict=True))
        self._head = TAGGED + pairs + b"]" if tags else PREFIX

    def entry(self, value: bytes) -> bytes | None:
        """What the key holds for a value, or None if that can't be stored."""
        if self.tags:
            return b"%s(%s)" % (self._head, value)
        return None if value.startswith(PREFIX) else value

    def value(self, found: bytes | None) -> bytes | None:
        if found is None:
            return None
        if not self.tags:
            return None if found.startswith(PREFIX) else found
        # A client without tags may have taken the entry for a marker, and added digits.
        return found[len(self._head) + 1 : -1] if found.startswith(self._head + b"(") and found.endswith(b")") else None

    def marker(self, found: bytes | None) -> bytes | None:
        """Returns `found` if it is a marker."""
        if found is None or not found.startswith(self._head) or found.startswith(TAGGED) != bool(self.tags):
            return None
        return found if self.value(found) is None else None

    def next_marker(self, found: bytes | None) -> bytes:
        old = self.marker(found)
        return (old if old and len(old) - len(self._head) < CHAIN_BYTES_MAX else self._head) + random_digits()


def tags_of(found: bytes | None) -> tuple[bytes, ...]:
    """The tags that an entry or a marker names."""
    if found is None or not found.startswith(TAGGED):
        return ()
    tags, at = [], len(TAGGED)
    while length := NAME_LENGTH.match(found, at):
        end = length.end() + int(length[1])
        tags.append(found[length.end() : end])
        at = end + DIGITS
    return tuple(tags)
