"""A node's end of a link with lanes (docs/resumable.md), so that cuts.py can treat each lane of `quorate proxy` as a connection."""

import asyncio
import contextlib
import struct

HEADER = struct.Struct(">cQI")
WINDOW, FRAME = 256 << 10, 64 << 10


class Lane:
    """Has the methods of a stream's writer and of its transport."""

    def __init__(self, link, number):
        self.link, self.number, self.reader, self.transport = link, number, asyncio.StreamReader(), self
        self.unsent, self.credit, self.is_closing, self.is_closed = b"", WINDOW, False, False

    def write(self, data=b""):
        if self.is_closed:
            return
        self.unsent += data
        while count := min(len(self.unsent), self.credit, FRAME):
            self.link.write(HEADER.pack(b"D", self.number, count) + self.unsent[:count])
            self.unsent, self.credit = self.unsent[count:], self.credit - count
        if self.is_closing and not self.unsent:
            self.link.write(HEADER.pack(b"C", self.number, 0))
            self.end()

    def close(self):
        self.is_closing = True
        self.write()

    def abort(self):
        self.unsent = b""
        self.close()

    def end(self):
        self.is_closed = True
        self.reader.feed_eof()


async def beat(writer):
    while True:
        await asyncio.sleep(1)
        writer.write(HEADER.pack(b"B", 0, 0))


async def serve_lanes(reader, writer, serve):
    """Calls `serve(reader, writer, is_guest)` for each lane."""
    lanes, tasks = {}, []
    writer.write(b"+OK\r\n")
    beating = asyncio.create_task(beat(writer))
    try:
        with contextlib.suppress(OSError, EOFError):
            while True:
                kind, number, size = HEADER.unpack(await reader.readexactly(HEADER.size))
                data = await reader.readexactly(size if kind == b"D" else 0)
                if kind == b"O":
                    assert number > max(lanes, default=0), f"lane {number} is opened again"
                    lane = lanes[number] = Lane(writer, number)
                    tasks.append(asyncio.create_task(serve(lane.reader, lane, size == 1)))
                elif (lane := lanes[number]).is_closed:
                    pass
                elif kind == b"D":
                    lane.reader.feed_data(data)
                    writer.write(HEADER.pack(b"W", number, size))
                elif kind == b"W":
                    lane.credit += size
                    lane.write()
                else:
                    assert kind == b"C", f"a frame of the kind {kind}"
                    lane.end()
    finally:
        beating.cancel()
        for lane in lanes.values():
            lane.end()
    # A request that is held back outlives its link.
    await asyncio.gather(*tasks)
