"""Proxies that understand docs/resumable.md. They cut connections at chosen places, and note where a client breaks the protocol."""

import asyncio
import collections
import contextlib
import dataclasses
import enum
import itertools
import re
import threading
from collections.abc import Callable

from support.lanes import serve_lanes

PIECE_MAX = 512 << 10
# Each connection gets one, since clients must skip kinds that they don't know.
UNKNOWN_FRAME = b"+LATER 1 1 2 3\r\nssddd"
FAILURE = "the proxy says so"


class Place(enum.Enum):
    BEFORE_REQUEST = enum.auto()
    INSIDE_REQUEST = enum.auto()
    AFTER_REQUEST = enum.auto()  # the step races with its copy
    LATE_REQUEST = enum.auto()  # the node gets the step when the cuts have ended, so after its copy
    HELD_REQUEST = enum.auto()  # the same, but the connection stays open and silent
    BEFORE_REPLY = enum.auto()
    INSIDE_HEADER = enum.auto()
    INSIDE_REPLY = enum.auto()
    AFTER_REPLY = enum.auto()
    # These replace the reply, and leave the connection open.
    ERROR_LINE = enum.auto()
    FAIL_FRAME = enum.auto()
    SILENCE = enum.auto()


@dataclasses.dataclass
class Cuts:
    """Each step is cut once, up to `times` steps. With `word`, only those that have this command or argument."""

    place: Place
    word: str = ""
    times: float = float("inf")
    then: Callable = lambda link: None  # runs before the client can notice the cut
    ids: list = dataclasses.field(default_factory=list)


def has_word(data, word):
    return f"\r\n{word}\r\n".lower().encode() in data.lower()


def encode(words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


async def read_message(reader):
    words = []
    for _ in range(int((await reader.readuntil())[1:])):
        size = int((await reader.readuntil())[1:])
        words.append((await reader.readexactly(size + 2))[:-2])
    return words


class Link:
    """A client's connection or lane to a proxy, with the proxy's connection to its node."""

    def __init__(self, network, proxy, client, node, is_guest):
        self.network, self.proxy, self.is_guest = network, proxy, is_guest
        (self.from_client, self.to_client), (self.from_node, self.to_node) = client, node
        self.session, self.number, self.sent = None, 0, b""
        self.is_open = self.is_cut = False
        self.late = None
        self.begins = 0  # the pieces with a BEGIN
        self.task = asyncio.current_task()

    async def run(self, hello):
        tasks = [asyncio.create_task(self.requests(hello)), asyncio.create_task(self.replies())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for error in (task.exception() for task in done):
                if error and not isinstance(error, (OSError, EOFError)):
                    self.network.violations.append(error)
        finally:
            for task in tasks:
                task.cancel()
            self.to_node.close()

    async def message(self):
        words = await read_message(self.from_client)
        # The nodes tell no routes without lanes, so a guest only settles steps and looks for nodes.
        if not self.is_guest or words[0] in (b"REPLACES", b"ABANDON"):
            self.proxy.heard.append(words[0])
        return words

    def cut_place(self, is_request, commands):
        """Where to cut the open step, if at all."""
        cuts, step = self.network.cuts, f"{self.session}-{self.number}"
        if not cuts or cuts.place.name.endswith("REQUEST") != is_request or step in cuts.ids or len(cuts.ids) >= cuts.times:
            return None
        if cuts.word and not has_word(commands, cuts.word):
            return None
        self.is_cut = True
        cuts.ids.append(step)
        cuts.then(self)
        return cuts.place

    async def requests(self, hello):
        assert hello[:2] == [b"HELLO", b"RESUMABLE"] and hello[2:3] in ([], [b"PROXY"]), f"the first message is {hello}"
        if self.proxy.is_starting:
            self.to_client.write(b"-CLUSTERDOWN no shard has a leader\r\n")
        elif not self.proxy.is_silent:
            self.to_node.write(encode(hello))
        resume = await self.message()
        if resume[0] == b"REPLACES":
            self.to_node.write(encode(resume))
            resume = await self.message()
            raise AssertionError(f"{resume[0]} follows REPLACES")
        assert resume[0] == b"RESUME" and re.fullmatch(b"[0-9a-fA-F]{32}", resume[1]), f"the second message is {resume}"
        self.session, self.number = resume[1].decode(), int(resume[2])
        self.to_node.write(encode(resume))
        while await self.pass_piece(*await self.message()):
            pass

    async def pass_piece(self, kind, piece):
        """Returns whether the connection goes on."""
        assert len(piece) <= PIECE_MAX, f"a piece has {len(piece)} bytes"
        assert not self.is_open, f"{kind} while step {self.number} is open"
        if kind in (b"BEHIND", b"ROUTES"):
            self.to_node.write(encode([kind, piece]))
            return True
        if kind == b"ABANDON":
            self.to_node.write(b"" if self.network.refuses_abandons else encode([kind, piece]))
            self.is_open = True
            return not self.network.refuses_abandons
        if self.is_cut or (kind == b"STEP" and self.session in self.network.banned):
            return False
        self.sent += piece
        self.begins += has_word(piece, "BEGIN")
        self.is_open = kind == b"STEP"
        message = encode([kind, piece])
        place = self.cut_place(True, piece) if piece and self.is_open else None
        if place in (Place.LATE_REQUEST, Place.HELD_REQUEST):
            self.late = message
            if place is Place.LATE_REQUEST:
                self.to_client.transport.abort()
            await asyncio.Future()  # `replies` ends the link
        self.to_node.write(message[: {Place.BEFORE_REQUEST: 0, Place.INSIDE_REQUEST: -2 - len(piece) // 2}.get(place)])
        return place is None

    async def replies(self):
        self.to_client.write(await self.from_node.readuntil())
        while True:
            line = await self.from_node.readuntil()
            if line.startswith((b"-", b"+OK")):
                self.to_client.write(b"" if self.is_cut else line)
                return
            kind, *numbers = line[1:].split()
            consumed, _, state, size = map(int, numbers)
            body = await self.from_node.readexactly(state + size)
            if self.is_cut:
                if kind == b"DONE":
                    return
            elif kind == b"NODES":
                addresses = b" ".join(self.network.announced[address] for address in body.split())
                self.to_client.write(UNKNOWN_FRAME + b"+NODES 0 0 0 %d\r\n%s" % (len(addresses), addresses))
            else:
                commands = self.sent[:consumed]
                place = self.cut_place(False, commands) if size else None
                if kind == b"END":
                    self.network.ended.append(f"{self.session}-{self.number}")
                if kind == b"DONE":
                    self.number, self.sent, self.is_open = self.number + 1, self.sent[consumed:], False
                    self.network.steps.append((commands, body[state:]))
                if not self.pass_frame(place, line + body, size):
                    return

    def pass_frame(self, place, frame, size):
        """Returns whether the connection stays open."""
        instead = {
            None: frame,
            Place.ERROR_LINE: f"-TRYAGAIN {FAILURE}\r\n".encode(),
            Place.FAIL_FRAME: f"+FAIL 0 0 0 {len(FAILURE)}\r\n{FAILURE}".encode(),
            Place.SILENCE: frame[:-1],
        }
        if place in instead:
            self.to_client.write(instead[place])
        elif place is Place.BEFORE_REPLY:
            self.to_client.transport.abort()  # without the farewell of TLS
        else:
            self.to_client.write(frame[: {Place.INSIDE_HEADER: 7, Place.INSIDE_REPLY: -size // 2, Place.AFTER_REPLY: None}[place]])
        return place in instead


class Proxy:
    """`tls` has the contexts for both sides, since the proxy must see the frames."""

    def __init__(self, network, target, tls):
        self.network, self.target = network, target
        as_server, self.as_client = tls or (None, None)
        self.is_down = self.is_silent = self.is_starting = False
        self.heard = []  # the name of each message
        self.server = network.run(asyncio.start_server(self.serve, "127.0.0.1", 0, ssl=as_server))
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def serve(self, reader, writer, is_guest=False):
        with contextlib.closing(writer), contextlib.suppress(asyncio.CancelledError, OSError, EOFError):
            if self.is_down:
                return
            hello = await read_message(reader)
            self.heard.append(hello[0])
            if hello[2:] == [b"LANES"]:
                await serve_lanes(reader, writer, self.serve)
                return
            node = await asyncio.open_connection("127.0.0.1", self.target, ssl=self.as_client)
            link = Link(self.network, self, (reader, writer), node, is_guest)
            (self.network.guests if is_guest else self.network.links).append(link)
            await link.run(hello)


class Network:
    """A proxy for each of the first three nodes. NODES frames get their addresses, so that no client finds a way around them."""

    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    def __init__(self, cluster, tls=False):
        self.cuts, self.links, self.guests, self.violations = None, [], [], []
        self.banned = set()  # sessions whose steps reach no node
        self.refuses_abandons = False
        self.ended = []  # the steps that have got END
        self.steps = collections.deque(maxlen=100)  # the commands and the replies of the latest ones
        ports = cluster.tls_ports if tls else cluster.ports
        self.proxies = [Proxy(self, port, tls and cluster.contexts) for port in ports[:3]]
        self.addresses = [proxy.address for proxy in self.proxies]
        pairs = (pair for own in (cluster.ports, ports) for pair in zip(own, itertools.cycle(self.addresses)))
        self.announced = {b"127.0.0.1:%d" % port: ours.encode() for port, ours in pairs}

    def lead_to(self, cluster):
        """From now on, all addresses lead to the only node of another cluster."""
        self.announced[b"127.0.0.1:%d" % cluster.ports[0]] = self.addresses[0].encode()
        for proxy in self.proxies:
            proxy.target, proxy.heard = cluster.ports[0], []
        self.cut_all()

    def in_use(self):
        """The proxy of the latest session."""
        return next(link.proxy for link in reversed(self.links) if link.session)

    def heard(self):
        return [message for proxy in self.proxies for message in proxy.heard]

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(60)

    def answered(self, word):
        """The replies of the latest steps that have this command or argument."""
        return [replies for commands, replies in self.steps.copy() if has_word(commands, word)]

    @contextlib.contextmanager
    def cutting(self, place, **options):
        """Fails unless a connection is cut meanwhile."""
        cuts = self.cuts = Cuts(place, **options)
        try:
            yield cuts
        except AssertionError as error:
            raise AssertionError(f"with {place.name} in the steps {cuts.ids}: {error}") from error
        finally:
            self.cuts = None
        assert cuts.ids, f"nothing was cut at {place.name}"
        self.run(self.deliver_late())

    async def deliver_late(self):
        for link in self.links:
            if link.late and not link.task.done():
                link.to_node.write(link.late)
                await link.task

    def mute_all(self):
        """The connections stay open, and nothing more comes from their nodes."""

        async def mute():
            for link in self.links:
                link.to_node.transport.pause_reading()

        self.run(mute())

    def cut_all(self):
        async def cut():
            return [link.task.cancel() for link in self.links]

        assert any(self.run(cut())), "there is no connection to cut"

    def close(self):
        for proxy in self.proxies:
            self.loop.call_soon_threadsafe(proxy.server.close)
        for link in self.links + self.guests:
            self.loop.call_soon_threadsafe(link.task.cancel)
