"""Clients that keep a cluster busy for tests/clients/upgrade.py, and the checks of what they were told.

Tellers transfer money between accounts. Each transfer also increments a key of its own, its receipt, so the receipts say how often each
transfer has run and what each balance has to be. Other clients add up the accounts, pass jobs through lists, and exchange messages.
"""

import collections
import itertools
import random
import threading
import time
import uuid
from dataclasses import dataclass

import redis

DATABASE = 12  # the data in tests/released doesn't use it
ACCOUNTS = [f"account:{number}" for number in range(48)]
OPENING_BALANCE = 1000
TRANSFER = """
redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', KEYS[2], ARGV[1])
return redis.call('INCR', KEYS[3])
"""
# Thirty clients at full speed would leave unoptimised nodes no time for anything else. So after each request a client rests at least this
# long, and once it has done what `Load.demand` asks for, so many times as long as the request took. The load thus fits any machine.
LEAST_REST_SECONDS = 0.03
REST_FACTOR = 10
LONGEST_REST_SECONDS = 10
REST_AFTER_ERROR_SECONDS = 0.2
BLOCK_SECONDS = 2
# For the proxy and the packages. It is less than the time for which support/drivers.py waits, so that their own error is shown.
DEADLINE_SECONDS = 50
TIMEOUT_SECONDS = 120
# What a plain connection may be told while nodes stop and leaders change. The last one is from QUORATE UPGRADE.
PASSING_ERRORS = ("TRYAGAIN", "CLUSTERDOWN", "UNKNOWN", "ABORTED", "the cluster map can't be read")


def connect(port, **options):
    """A plain client, which repeats nothing."""
    return redis.Redis("127.0.0.1", port, db=DATABASE, decode_responses=True, socket_timeout=TIMEOUT_SECONDS, **options)


def is_passing(error):
    if isinstance(error, redis.WatchError):  # how redis-py reports a connection that broke after WATCH
        return True
    passing = (redis.ConnectionError, redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)
    return isinstance(error, passing) or any(code in str(error) for code in PASSING_ERRORS)


class Client:
    """Repeats `step` in a thread of `Load`. One that `resumes` uses the proxy or a package, and so must not notice that a node stops."""

    rest_factor = REST_FACTOR

    def __init__(self, name, resumes, kinds):
        self.name, self.resumes = name, resumes
        self.done = dict.fromkeys(kinds, 0)  # how often each kind of request has succeeded since the last `Load.demand`
        self.woken = threading.Event()
        self.errors = []

    def step(self):
        raise NotImplementedError

    def check(self, client):
        """Compares what this client was told with the keys, when all clients have stopped."""


@dataclass
class Transfer:
    source: str
    target: str
    amount: int
    receipt: str
    runs: tuple[int, ...] = (0, 1)  # how often it may have run, by what its teller was told

    @property
    def keys(self):
        return [self.source, self.target, self.receipt]

    @property
    def commands(self):
        return [["DECRBY", self.source, str(self.amount)], ["INCRBY", self.target, str(self.amount)], ["INCR", self.receipt]]


class Teller(Client):
    """Each kind names a method that makes a transfer. It returns the reply to the INCR of the receipt, or None after a conflict."""

    def __init__(self, name, resumes, kinds):
        super().__init__(name, resumes, kinds)
        self.transfers, self.random = [], random.Random(name)

    def step(self):
        # Of the rarest kinds any, so that each is sometimes under way when a node stops.
        kind = min(self.done, key=lambda kind: (self.done[kind], self.random.random()))
        transfer = Transfer(*self.random.sample(ACCOUNTS, 2), self.random.randint(1, 99), f"receipt:{self.name}:{len(self.transfers)}")
        self.transfers.append(transfer)
        try:
            reply = getattr(self, kind)(transfer)
        except redis.RedisError as error:
            # On a slow machine, any transaction may exceed its time limit. It must then have no effect.
            if "ABORTED it took too long" not in str(error):
                raise
            reply = None
        assert reply in (1, None), f"{transfer} by {kind} got {reply!r}"
        transfer.runs = (reply or 0,)
        self.done[kind] += reply or 0


class LibraryTeller(Teller):
    """Uses a client of redis-py."""

    def __init__(self, name, resumes, client):
        super().__init__(name, resumes, ["multi", "watch", "script"])
        self.client, self.registered = client, client.register_script(TRANSFER)

    def multi(self, transfer):
        with self.client.pipeline() as pipeline:
            for command in transfer.commands:
                pipeline.execute_command(*command)
            return pipeline.execute()[-1]

    def watch(self, transfer):
        """Writes balances that it has computed itself, so a conflict that goes unnoticed changes the total."""
        with self.client.pipeline() as pipeline:
            pipeline.watch(transfer.source, transfer.target)
            source, target = map(int, pipeline.mget(transfer.source, transfer.target))
            pipeline.multi()
            pipeline.set(transfer.source, source - transfer.amount).set(transfer.target, target + transfer.amount).incr(transfer.receipt)
            try:
                return pipeline.execute()[-1]
            except redis.WatchError as error:
                if "Watched variable changed" not in str(error):
                    raise
                return None

    def script(self, transfer):
        return self.registered(transfer.keys, [transfer.amount])


class DriverTeller(Teller):
    """Uses a package through its driver."""

    def __init__(self, name, driver):
        super().__init__(name, True, ["multi", "script"])
        self.driver = driver

    def allow_begin(self):
        self.done = {"begin": 0} | self.done  # a new dict, since the teller's thread may be reading the old one

    def ask(self, op, **fields):
        reply = self.driver.ask(op, **fields)
        if isinstance(reply, dict):
            raise redis.RedisError(reply["error"])
        return reply

    def multi(self, transfer):
        return self.ask("multi", commands=transfer.commands)[-1]

    def script(self, transfer):
        return self.ask("script", source=TRANSFER, keys=transfer.keys, args=[str(transfer.amount)])

    def begin(self, transfer):
        plan = {"workers": 1, "rounds": 1, "tries": 1000, "swallow": False, "pipelined": False, "fail": ""}
        return self.ask("transaction", commands=transfer.commands, **plan)[0][-1]


class RepeatingTeller(Teller):
    """Numbers its requests itself, and sends each until two nodes have answered. The second must give the recorded reply."""

    def __init__(self, name, clients):
        super().__init__(name, False, ["numbered"])
        self.clients, self.session = itertools.cycle(clients), uuid.uuid4().hex

    def numbered(self, transfer):
        number = len(self.transfers)
        request = ["QUORATE", "CALL", self.session, number, number, "EVAL", TRANSFER, 3, *transfer.keys, transfer.amount]
        replies = []
        for client in itertools.islice(self.clients, 6):
            try:
                replies.append(client.execute_command(*request))
            except redis.RedisError as error:
                if not is_passing(error):
                    raise
            if len(replies) == 2:
                assert replies[0] == replies[1], f"{transfer} got {replies}"
                break
        if not replies:
            raise redis.ConnectionError("no node has answered")
        return replies[0]


class Auditor(Client):
    """Reads all accounts at one moment."""

    def __init__(self, name, client):
        super().__init__(name, False, ["audit"])
        self.client = client

    def step(self):
        total = sum(map(int, self.client.mget(ACCOUNTS)))
        assert total == OPENING_BALANCE * len(ACCOUNTS), f"the accounts have {total} in total"
        self.done["audit"] += 1


class Producer(Client):
    """Pushes numbered jobs to a list of its own, for one `Consumer`."""

    def __init__(self, name, client):
        super().__init__(f"producer-{name}", True, ["push"])
        self.client, self.queue = client, f"queue:{name}"
        self.sent, self.acknowledged = 0, set()

    def step(self):
        self.sent += 1
        self.client.rpush(self.queue, self.sent)
        self.acknowledged.add(self.sent)
        self.done["push"] += 1


class Consumer(Client):
    rest_factor = 0  # so that it is mostly blocked when its node stops

    def __init__(self, name, resumes, client, producer):
        super().__init__(f"consumer-{name}", resumes, ["pop"])
        self.client, self.producer, self.received = client, producer, []

    def step(self):
        if popped := self.client.blpop(self.producer.queue, BLOCK_SECONDS):
            self.received.append(int(popped[1]))
            self.done["pop"] += 1

    def missing(self, client):
        """The jobs that are lost, or lent to a connection that has broken."""
        return self.producer.acknowledged - {*self.received, *map(int, client.lrange(self.producer.queue, 0, -1))}

    def check(self, client):
        jobs = collections.Counter([*self.received, *map(int, client.lrange(self.producer.queue, 0, -1))])
        assert all(1 <= job <= self.producer.sent for job in jobs), f"{self.name} has jobs that nobody has pushed: {jobs}"
        # On a plain connection, a job may come twice if its node dies.
        twice = [job for job, count in jobs.items() if count > 1]
        assert not (self.resumes and twice), f"{self.name} has these jobs twice: {twice}"


class Publisher(Client):
    def __init__(self, name, resumes, client):
        super().__init__(f"publisher-{name}", resumes, ["publish"])
        self.client, self.numbers = client, itertools.count()

    def step(self):
        self.client.publish("news", f"{self.name} {next(self.numbers)}")
        self.done["publish"] += 1


class Subscriber(Client):
    """Must hear from each publisher, and nothing twice. It misses messages while it has no connection, also behind the proxy."""

    def __init__(self, name, client, publishers):
        super().__init__(f"subscriber-{name}", False, [publisher.name for publisher in publishers])
        self.pubsub, self.heard = client.pubsub(ignore_subscribe_messages=True), set()

    def step(self):
        if not self.pubsub.subscribed:
            self.pubsub.subscribe("news")
        while message := self.pubsub.get_message():
            assert message["data"] not in self.heard, f"it has heard {message['data']!r} twice"
            self.heard.add(message["data"])
            self.done[message["data"].split()[0]] += 1


class Load:
    """Runs each client in a thread."""

    def __init__(self, clients):
        self.clients, self.failures = clients, []
        self.has_quorum = True  # false once the test stops all nodes: from then on, each client may get errors
        self.may_run, self.stopping = threading.Event(), threading.Event()
        self.may_run.set()
        self.threads = [threading.Thread(target=self.run, args=[client], daemon=True) for client in clients]
        for thread in self.threads:
            thread.start()

    def run(self, client):
        while not self.stopping.wait(LEAST_REST_SECONDS) and self.may_run.wait():
            client.woken.clear()
            begun = time.monotonic()
            try:
                client.step()
            except redis.RedisError as error:
                client.errors.append(error)
                if self.has_quorum and (client.resumes or not is_passing(error)):
                    self.failures.append(f"{client.name} got {error!r}")
                self.stopping.wait(REST_AFTER_ERROR_SECONDS)
            except Exception as error:
                self.failures.append(f"{client.name}: {error!r}")
                return
            if all(client.done.values()):
                client.woken.wait(min(client.rest_factor * (time.monotonic() - begun), LONGEST_REST_SECONDS))

    def demand(self):
        """Makes all clients work without a rest until each kind of their requests has succeeded once more."""
        for client in self.clients:
            client.done = dict.fromkeys(client.done, 0)
            client.woken.set()

    def allow_begin(self):
        """Until the cluster follows the rules of 0.4.0, it refuses BEGIN."""
        for client in self.clients:
            if isinstance(client, DriverTeller):
                client.allow_begin()

    def has_met_demand(self):
        return all(all(client.done.values()) for client in self.clients)

    def stop(self):
        self.stopping.set()
        self.may_run.set()
        for client in self.clients:
            client.woken.set()

    def has_stopped(self):
        return not any(thread.is_alive() for thread in self.threads)

    def transfers(self):
        return [transfer for client in self.clients if isinstance(client, Teller) for transfer in client.transfers]

    def missing_jobs(self, client):
        return {each.name: missing for each in self.clients if isinstance(each, Consumer) and (missing := each.missing(client))}

    def check(self, client):
        """Checks the keys that one node shows."""
        transfers = self.transfers()
        # In one command, since a transfer with an unknown outcome may still commit.
        values = [int(value or 0) for value in client.mget(*ACCOUNTS, *(transfer.receipt for transfer in transfers))]
        wanted = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
        for transfer, runs in zip(transfers, values[len(ACCOUNTS) :], strict=True):
            assert runs in transfer.runs, f"{transfer} has run {runs} times"
            wanted[transfer.source] -= runs * transfer.amount
            wanted[transfer.target] += runs * transfer.amount
        balances = dict(zip(ACCOUNTS, values, strict=False))
        assert balances == wanted, f"the balances are {balances}, but the receipts add up to {wanted}"
        for each in self.clients:
            each.check(client)
