"""The cases of packages.py for `run_transaction` with a plain client, whose library has its default retries."""

import asyncio
import contextlib
import functools
import uuid

from support import transactions
from support.cuts import Network, encode, has_word
from support.expect import equal
from support.transactions import calls, fails_with, is_clean, run, two_writes, written

ID = f"{7:032x}-1"


class Forwarder:
    """Stands before a node, and disturbs the first request that has `word`: it closes the connection, or gives `reply` in place of the node's."""

    def __init__(self, app):
        self.port, self.word, self.passes, self.reply = app.cluster.ports[0], None, True, None
        self.is_of_0_4 = False
        self.server = asyncio.run_coroutine_threadsafe(asyncio.start_server(self.serve, "127.0.0.1", 0), Network.loop).result(60)
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    def close(self):
        Network.loop.call_soon_threadsafe(self.server.close)

    @contextlib.contextmanager
    def disturbing(self, word, passes=True, reply=None):
        """`passes`: the node gets the request."""
        self.word, self.passes, self.reply = word, passes, reply
        yield
        assert self.word is None, f"no request had {word}"

    async def serve(self, from_client, to_client):
        from_node, to_node = await asyncio.open_connection("127.0.0.1", self.port)
        instead = []  # for the next reply

        async def requests():
            while data := await from_client.read(1 << 16):
                if self.is_of_0_4 and has_word(data, "PINNED"):
                    data = encode([b"BEGIN", b"ANYTHING"])
                    instead.append(b"-ERR wrong number of arguments for 'begin' command\r\n")
                elif self.word and has_word(data, self.word):
                    self.word = None
                    instead.append(self.reply)
                    data = data if self.passes else encode([b"ROLLBACK"])
                to_node.write(data)

        async def replies():
            while (data := await from_node.read(1 << 16)) and (data := instead.pop() if instead else data):
                to_client.write(data)

        with contextlib.closing(to_client), contextlib.closing(to_node):
            if self.is_of_0_4:  # the node then accepts a bare BEGIN
                to_node.write(encode([b"HELLO", b"CLUSTER-ID"]))
                await from_node.readexactly(int((await from_node.readuntil())[1:]) + 2)
            tasks = [asyncio.create_task(requests()), asyncio.create_task(replies())]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def a_connection_lost_before_commit_is_replaced(app, node):
    app.connect()
    for word in ("BEGIN", "a", "b"):
        for swallow, pipelined in ((False, False), (True, False), (True, True)):
            key = uuid.uuid4().hex
            with node.disturbing(word if word == "BEGIN" else f"{key}:{word}"):
                equal(run(app, key, two_writes(key), swallow=swallow, pipelined=pipelined), [[1, 1]])
            equal([written(app, key), calls(app, key)], [["1", "1"], 1 if word == "BEGIN" else 2])


def a_commit_without_an_outcome_is_not_repeated(app, node):
    app.connect()
    for reply, wanted_id in ((None, ""), (f"-UNKNOWN {ID} no quorum\r\n".encode(), ID)):
        for passes in (True, False):
            key = uuid.uuid4().hex
            with node.disturbing("COMMIT", passes, reply):
                answer = run(app, key, two_writes(key))
            assert isinstance(answer, dict) and answer.get("id") == wanted_id and "unknown" in answer["error"], answer
            equal([written(app, key), calls(app, key)], [["1", "1"] if passes else [None, None], 1])
            is_clean(app)


def a_refused_commit_runs_the_function_again(app, node):
    """go-redis would only repeat the COMMIT."""
    key = transactions.begin(app)
    with node.disturbing("COMMIT", False, b"-TRYAGAIN later\r\n"):
        equal(run(app, key, two_writes(key)), [[1, 1]])
    equal([written(app, key), calls(app, key)], [["1", "1"], 2])


def a_proxy_that_gives_up_before_commit_is_no_unknown_outcome(app, node):
    key = transactions.begin(app)
    with node.disturbing(f"{key}:b", False, f"-UNKNOWN {ID} no node serves\r\n".encode()):
        equal(run(app, key, two_writes(key), swallow=True), [[1, 1]])
    equal([written(app, key), calls(app, key)], [["1", "1"], 2])


def a_node_of_0_4_gets_a_bare_begin(app, node):
    node.is_of_0_4 = True
    key = transactions.begin(app)
    fails_with(run(app, key, two_writes(key), fail="error"), "on purpose")
    equal([run(app, key, two_writes(key), tries=1), written(app, key)], [[[1, 1]], ["1", "1"]])


def plain(case, takes_node):
    @functools.wraps(case)
    def with_plain_client(app):
        with contextlib.closing(Forwarder(app)) as node:
            app.overrides = {"plain": True, "nodes": [node.address]}
            try:
                case(app, *[node][:takes_node])
            finally:
                app.overrides = {}

    return with_plain_client


OWN = [
    a_connection_lost_before_commit_is_replaced,
    a_commit_without_an_outcome_is_not_repeated,
    a_refused_commit_runs_the_function_again,
    a_proxy_that_gives_up_before_commit_is_no_unknown_outcome,
    a_node_of_0_4_gets_a_bare_begin,
]
OF_LIBRARIES = {
    "ioredis": [transactions.the_prefix_of_keys_applies],
    "Jedis": [transactions.the_prefix_of_keys_applies, transactions.a_jedis_pool_lends_the_connection],
}


def cases_of(library):
    """The proxy's driver has a plain client anyway."""
    shared = [*transactions.OF_ANY_CLIENT, *OF_LIBRARIES.get(library, [])]
    return [] if library == "proxy" else [*(plain(case, True) for case in OWN), *(plain(case, False) for case in shared)]
