#!/usr/bin/env python3
"""SQL transactions enqueue jobs and change cached rows, while writers, relays, nodes and PostgreSQL are killed.

    QUORATE_BIN=target/debug/quorate PYTHONPATH=src/clients/python python tests/clients/relay_faults.py

With the relay, the queue must equal the table in commit order, and no cached value may be stale. With plain writes after each commit, the
same check must find lost jobs and stale values. Then PostgreSQL fails over, loses its slot, and is dumped and restored: the queue must still
equal the table, with each row's jobs in order. Needs the packages `redis` and `psycopg`, and PostgreSQL.

It takes long: `bash tests/long` runs it.
"""

import contextlib
import multiprocessing
import os
import random
import re
import shutil
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import psycopg
import quorate

from relay_cases.fixture import Fixture, Servers
from support.expect import equal
from support.postgres import Postgres, program
from support.wait import TIMEOUT_SECONDS, wait_until

WRITERS, READERS = 4, 6
# A row gets this many transactions and then never changes again, so no later invalidation repairs a stale value.
CHANGES = 10
ROLLED_BACK = (2, 7)  # of these
# In each cycle of rows, one writer is killed directly after a commit, and one reader stores its row late.
CYCLE, CRASH, SLOW_READER = 25, 0, 1
ADMINISTRATION = ("failover", "slot", "dump")
FORK = multiprocessing.get_context("fork")


class Damage(NamedTuple):
    lost: int = 0
    surplus: int = 0
    misplaced: int = 0
    stale: int = 0


class Progress:
    """What the processes share. A queue has numbers of rows, and in the end one None for each process."""

    def __init__(self) -> None:
        self.to_write, self.to_read = FORK.SimpleQueue(), FORK.SimpleQueue()
        self.finished = FORK.Value("i")


class Application:
    """A process that writes or reads."""

    def __init__(self, t: Fixture, progress: Progress, has_relay: bool) -> None:
        self.t, self.progress, self.has_relay = t, progress, has_relay
        self.cache = t.client(random.sample(t.nodes.ports, 3))
        self.db: psycopg.Connection | None = None

    def connects(self) -> bool:
        if not self.db:
            try:
                self.db = self.t.postgres.connect(self.t.name)
            except psycopg.OperationalError:
                return False
        return True

    def sql(self, query: str) -> psycopg.Cursor | None:
        """Returns None if PostgreSQL has crashed. A commit may have happened even so."""
        wait_until("PostgreSQL is back", self.connects)
        try:
            return self.db.execute(query, prepare=False)
        except psycopg.OperationalError:
            if not self.db.broken:
                raise
            self.db = None
            return None

    def value(self, query: str) -> str:
        while (cursor := self.sql(query)) is None:
            continue
        return str(cursor.fetchone()[0])

    def load(self, row: int) -> str:
        return self.value(f"SELECT version FROM items WHERE id = {row}")

    def show(self, row: int, load: Callable[[int], str]) -> None:
        quorate.get_or_load(self.cache, f"item:{row}", partial(load, row), ttl=3600, lease=TIMEOUT_SECONDS)

    def commit(self, row: int, step: int) -> bool:
        """Returns whether the transaction is known to have committed."""
        job, is_kept = row * CHANGES + step, step not in ROLLED_BACK
        query = f"BEGIN; INSERT INTO jobs VALUES ({job}); UPDATE items SET version = version + 1 WHERE id = {row};"
        if self.has_relay:
            query += f"SELECT quorate.emit('RPUSH', 'jobs', '{job}');"
        return self.sql(query + ("COMMIT" if is_kept else "ROLLBACK")) is not None and is_kept

    def change(self, row: int, steps: int = CHANGES) -> None:
        for step in range(steps):
            if self.commit(row, step) and not self.has_relay:
                self.cache.pipeline().rpush("jobs", row * CHANGES + step).delete(f"item:{row}").execute()

    def load_slowly(self, row: int) -> str:
        """Returns a row only after it has been changed and invalidated."""
        version = self.load(row)
        self.change(row)
        if self.has_relay:
            receipt = self.value("SELECT quorate.receipt()")
            equal(self.cache.blpop([receipt], TIMEOUT_SECONDS), (receipt, "applied"))
        return version

    def work_on(self, row: int) -> None:
        if row % CYCLE == SLOW_READER:
            self.show(row, self.load_slowly)
        elif row % CYCLE == CRASH:
            self.change(row, CHANGES - 1)
            self.show(row, self.load)
            self.commit(row, CHANGES - 1)
        else:
            self.progress.to_read.put(row)
            self.change(row)
            self.progress.to_read.put(row)
        with self.progress.finished.get_lock():
            self.progress.finished.value += 1
        if row % CYCLE == CRASH:
            os.kill(os.getpid(), signal.SIGKILL)

    def write(self) -> None:
        while (row := self.progress.to_write.get()) is not None:
            self.work_on(row)

    def read(self) -> None:
        while (row := self.progress.to_read.get()) is not None:
            self.show(row, self.load)


class Workload:
    def __init__(self, t: Fixture, transactions: int, has_relay: bool, keeps_slots: bool) -> None:
        self.t, self.rows, self.has_relay, self.keeps_slots = t, transactions // CHANGES, has_relay, keeps_slots
        t.sql("CREATE TABLE jobs (id int PRIMARY KEY); CREATE TABLE items (id int PRIMARY KEY, version int)")
        t.sql(f"INSERT INTO items SELECT generate_series(0, {self.rows - 1}), 0")
        if keeps_slots:
            t.sql("SELECT pg_create_logical_replication_slot('commit_order', 'test_decoding')")
        if has_relay:
            t.start()
            t.relay()
            t.sql("SELECT quorate.invalidate('items', 'item:{id}')")
        self.progress = Progress()
        self.processes = [self.spawn(role) for role in [Application.write] * WRITERS + [Application.read] * READERS]

    def spawn(self, role: Callable[[Application], None]) -> multiprocessing.Process:
        process = FORK.Process(target=lambda: role(Application(self.t, self.progress, self.has_relay)))
        process.start()
        self.t.callback(process.kill)
        return process

    def wait(self, what: str, holds: Callable[[], bool]) -> None:
        """Replaces crashed writers meanwhile."""

        def look() -> bool:
            for relay in self.t.relays:
                relay.check_alive()
            for at, process in enumerate(self.processes):
                if not process.is_alive():
                    equal(process.exitcode, -signal.SIGKILL)
                    self.processes[at] = self.spawn(Application.write)
            return holds()

        wait_until(what, look)

    def has_reached(self, row: int) -> bool:
        return any(int(job) >= row * CHANGES for job in self.t.cache.lrange("jobs", -100, -1))

    def kill(self, victim: str) -> None:
        if victim == "relay":
            wait_until("a relay is killed", self.kills_the_active_relay)
        elif victim == "postgres":
            self.t.postgres.crash()
            self.t.restart_postgres()
        elif victim == "slot":
            wait_until("the slot is dropped", self.drops_the_slot)
        elif victim == "failover":
            self.fail_over()
        elif victim == "dump":
            self.dump_and_restore()
        else:
            self.t.nodes.kill(int(victim.removeprefix("node")))

    def drops_the_slot(self) -> bool:
        try:
            return bool(self.t.slot("pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name)"))
        except (psycopg.errors.ObjectInUse, psycopg.errors.UndefinedObject):
            return False

    def fail_over(self) -> None:
        """The primary crashes, and its synchronous standby takes its address."""
        t = self.t
        t.postgres.crash()
        self.standby.promote()
        self.standby.stop()
        shutil.rmtree(t.postgres.data)
        self.standby.data.rename(t.postgres.data)
        t.restart_postgres()

    def add_standby(self) -> None:
        t = self.t
        self.standby = t.enter_context(contextlib.closing(Postgres(t.postgres, max_prepared_transactions="2", cluster_name="standby")))
        t.sql("ALTER SYSTEM SET synchronous_standby_names = standby")
        t.sql("SELECT pg_reload_conf()")
        wait_until("the standby is synchronous", lambda: t.sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"))

    def dump_and_restore(self) -> None:
        """Cuts everybody off, so that the dump has the last commits: some applied, and some waiting."""
        t, name = self.t, self.t.name
        with t.postgres.connect() as admin:
            admin.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
            end_sessions = f"SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datname = '{name}'"
            wait_until("nobody is connected", lambda: admin.execute(end_sessions).fetchone() == (0,))
            admin.execute(f"ALTER DATABASE {name} RENAME TO old; ALTER DATABASE old ALLOW_CONNECTIONS true")
            t.postgres.run(program("pg_dump"), "--format=custom", "--file=dump", t.postgres.url("old"))
            admin.execute("DROP DATABASE old")
            admin.execute("CREATE DATABASE new")
            t.postgres.run(program("pg_restore"), "--dbname", t.postgres.url("new"), "dump")
            admin.execute(f"ALTER DATABASE new RENAME TO {name}")
        t.db = t.connect()

    def kills_the_active_relay(self) -> bool:
        active = [relay for relay in self.t.relays if relay.is_active()]
        for relay in active:
            relay.kill()
            relay.start()
        return bool(active)

    def run(self, victims: list[str]) -> Damage:
        """Each kill has its share of the rows, and comes when their first jobs arrive. So it hits work in progress at any speed."""
        share = self.rows // (len(victims) + 1)
        for turn, victim in enumerate([*victims, None]):
            if victim == "failover":
                self.add_standby()
            for row in range(turn * share, (turn + 1) * share if victim else self.rows):
                self.progress.to_write.put(row)
            self.wait(f"jobs arrive after {victims[:turn]}", partial(self.has_reached, turn * share + share // 5))
            for node in {1, 2, 3} - self.t.nodes.processes.keys():
                self.t.nodes.start(node)
            if victim:
                self.kill(victim)
        self.wait("all transactions have run", lambda: self.progress.finished.value == self.rows)
        if self.has_relay:
            self.t.catch_up()
            self.t.wait_until_outbox_is_empty()
        for queue in [self.progress.to_write] * WRITERS + [self.progress.to_read] * READERS:
            queue.put(None)
        for process in self.processes:
            process.join(TIMEOUT_SECONDS)
            assert process.exitcode in (0, -signal.SIGKILL), process
        self.t.nodes.wait_ready()
        return self.damage()

    def commit_order(self, queue: list[int]) -> list[int]:
        """Without a slot that has seen all, only the order within each row is known."""
        table = self.t.sql("SELECT array_agg(id ORDER BY id) FROM jobs")
        if not self.keeps_slots:
            queue.sort(key=lambda job: job // CHANGES)
            return table
        changes = self.t.sql("SELECT string_agg(data, ' ') FROM pg_logical_slot_get_binary_changes('commit_order', NULL, NULL)")
        committed = [int(job) for job in re.findall(rb"table public\.jobs: INSERT: id\[integer\]:(\d+)", changes)]
        equal(sorted(committed), table)
        return committed

    def damage(self) -> Damage:
        t = self.t
        queue = [int(job) for job in t.jobs()]
        committed = self.commit_order(queue)
        versions = t.sql("SELECT array_agg(version::text ORDER BY id) FROM items")
        values = t.cache.mget([f"item:{row}" for row in range(self.rows)])
        cached = [(value, version) for value, version in zip(values, versions) if value is not None]
        print(f"{self.rows * CHANGES} transactions, {len(committed)} commits, {len(cached)} of {self.rows} rows cached", flush=True)
        assert len(committed) > 0.7 * self.rows * CHANGES and cached
        equal(t.dead_letters(), [])
        return Damage(
            lost=len(set(committed) - set(queue)),
            surplus=len(queue) - len(set(committed) & set(queue)),
            misplaced=sum(job != wanted for job, wanted in zip(queue, committed)),
            stale=sum(value != version for value, version in cached),
        )


def measure(servers: Servers, transactions: int, victims: list[str], has_relay: bool) -> Damage:
    begun = time.monotonic()
    with Fixture(servers) as t:
        try:
            damage = Workload(t, transactions, has_relay, keeps_slots=not set(victims) & set(ADMINISTRATION)).run(victims)
        except Exception:
            servers.nodes.print_logs()
            print(*(relay.said()[-4000:] for relay in t.relays), servers.postgres.said()[-2000:], sep="\n")
            raise
    print(f"{'the relay' if has_relay else 'plain writes'}: {damage} ({time.monotonic() - begun:.0f} s)", flush=True)
    return damage


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Servers(kills=True) as servers:
        plain = measure(servers, 750, ["node1", "postgres"], has_relay=False)
        assert plain.lost and plain.stale, "the check misses what plain writes lose"
        victims = [victim for node in ("node1", "node2", "node3") for victim in ("relay", node, "relay", "postgres")]
        equal(measure(servers, 20_000, victims, has_relay=True), Damage())
        victims = [victim for other in ("relay", "node2") for victim in (other, *ADMINISTRATION)]
        equal(measure(servers, 12_000, victims, has_relay=True), Damage())
    print("3 passed, 0 failed")


main()
