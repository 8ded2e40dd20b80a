"""The messages and the times of docs/resumable.md."""

import re

SILENCE_SECONDS = 3.0
PAUSE_SECONDS = 0.1
PIECE_BYTES = 512 << 10
LINE_BYTES = 64 << 10
HELD_BYTES = 1 << 20
HELLO = b"*2\r\n$5\r\nHELLO\r\n$9\r\nRESUMABLE\r\n"
QUIT = b"*1\r\n$4\r\nQUIT\r\n"
BEHIND = b"*2\r\n$6\r\nBEHIND\r\n$0\r\n\r\n"
PIECE = b"*2\r\n$4\r\nSTEP\r\n$%d\r\n%b\r\n"
HEADER = re.compile(rb"\+(\S+) (\d{1,20}) (\d{1,20}) (\d{1,20}) (\d{1,20})\r\n")


def message(*words: bytes | bytearray) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), bytes(word)) for word in words)


def resume(session: str, number: int, state: bytes, sent: bytearray, last_kind: bytes) -> bytes:
    output = [message(b"RESUME", session.encode(), b"%d" % number, state), message(b"PART", b"")]  # the empty one makes the node refuse a bare BEGIN
    for start in range(0, len(sent) or 1, PIECE_BYTES):
        output.append(message(b"PART" if start + PIECE_BYTES < len(sent) else last_kind, sent[start : start + PIECE_BYTES]))
    return b"".join(output)
