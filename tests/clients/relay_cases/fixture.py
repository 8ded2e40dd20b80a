"""What a case of relay.py or relay_faults.py works with."""

import contextlib
import pathlib
import tempfile
import uuid
from collections.abc import Callable
from typing import Any

import quorate
import redis

from support import relays
from support.nodes import Nodes
from support.postgres import Connection, Postgres, program
from support.relays import Relay
from support.wait import TIMEOUT_SECONDS, wait_until


class Servers(contextlib.ExitStack):
    """PostgreSQL and a cluster, for one case at a time. A case that passes leaves them as it has found them."""

    def __init__(self, kills: bool = False) -> None:
        super().__init__()
        with contextlib.ExitStack() as stack:
            self.folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
            self.postgres = stack.enter_context(contextlib.closing(Postgres(max_prepared_transactions="2")))
            self.nodes = Nodes(self.folder, kills=kills)
            stack.callback(self.nodes.stop)
            self.push(stack.pop_all())


class Fixture(contextlib.ExitStack):
    """A new SQL database, a relay name of the same spelling, and an emptied cluster."""

    def __init__(self, servers: Servers) -> None:
        super().__init__()
        self.folder, self.postgres, self.nodes = servers.folder, servers.postgres, servers.nodes
        self.name = f"case_{uuid.uuid4().hex[:8]}"
        self.position = f"{{quorate}}:relay:{self.name}"
        self.url = self.postgres.url(self.name)
        self.cluster_flags = ["--addr", ",".join(relays.addresses(self.nodes.ports))]
        self.relays: list[Relay] = []
        with self.postgres.connect() as admin:
            admin.execute(f"CREATE DATABASE {self.name}")
        self.db = self.connect()
        self.drop_slots()
        self.cache = self.client()
        self.cache.flushall()

    def connect(self, user: str = "postgres") -> Connection:
        return self.enter_context(contextlib.closing(self.postgres.connect(self.name, user)))

    def client(self, ports: list[int] | None = None, **options: Any) -> quorate.Redis:
        defaults = {"decode_responses": True, "deadline": TIMEOUT_SECONDS}
        return self.enter_context(quorate.Redis(relays.addresses(ports or self.nodes.ports), **defaults | options))

    def infos(self, section: str) -> list[dict[str, Any]]:
        return [redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT_SECONDS).info(section) for port in self.nodes.ports]

    def limit_memory(self, size: int, policy: str = "noeviction") -> None:
        self.cache.config_set("maxmemory-policy", policy, "maxmemory", size)
        wait_until("all nodes have the limit", lambda: all(info["maxmemory"] == size for info in self.infos("memory")))

    def cluster_transactions(self) -> int:
        return sum(info["cmdstat_exec"]["calls"] for info in self.infos("commandstats") if "cmdstat_exec" in info)

    def restart_postgres(self, **settings: str) -> None:
        self.postgres.stop()
        self.postgres.start(**settings)
        self.db = self.connect()

    def sql(self, query: str, *values: object) -> Any:
        """Returns the first value of the result, if there is one."""
        cursor = self.db.execute(query, values or None)
        row = cursor.fetchone() if cursor.description else None
        return row[0] if row else None

    def emit(self, *words: object) -> None:
        self.sql("SELECT quorate.emit(VARIADIC %s::text[])", [str(word) for word in words])

    def slot(self, expression: str) -> Any:
        return self.sql(f"SELECT {expression} FROM pg_replication_slots WHERE slot_name = %s", self.name)

    def outbox(self) -> int:
        return self.sql("SELECT count(*) FROM quorate.outbox")

    def wait_until_outbox_is_empty(self) -> None:
        wait_until("the outbox is empty", lambda: self.outbox() == 0)

    def wait_until_confirmed(self) -> None:
        end = self.sql("SELECT pg_current_wal_lsn()")
        wait_until("the slot has advanced", lambda: self.slot(f"confirmed_flush_lsn >= '{end}'"))

    def drop_slots(self) -> None:
        wait_until("no slot is in use", lambda: not self.sql("SELECT bool_or(active) FROM pg_replication_slots"))
        self.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")

    def stop(self, relay: Relay) -> None:
        relay.stop()
        wait_until("the slot is free", lambda: not self.slot("active"))

    def dump(self, *options: str) -> None:
        self.postgres.run(program("pg_dump"), "--format=custom", "--file=dump", *options, self.url)

    def restore(self, *options: str) -> None:
        self.postgres.run(program("pg_restore"), "--dbname", self.url, *options, "dump")

    def run(self, *arguments: str, url: str = "", code: int = 0) -> str:
        return relays.run(*arguments, url or self.url, "--name", self.name, *self.cluster_flags, code=code)

    def launch(self, *arguments: str, **env: str) -> Relay:
        relay = Relay(self.folder, *arguments, *self.cluster_flags, env=env)
        self.callback(relay.kill)
        self.relays.append(relay)
        return relay

    def relay(self, url: str = "", **env: str) -> Relay:
        return self.launch(url or self.url, "--name", self.name, **env)

    def start(self, *install_flags: str) -> Relay:
        """Installs the SQL side, and returns an active relay."""
        self.run("install", *install_flags)
        relay = self.relay()
        wait_until("the relay is active", relay.is_active)
        return relay

    def receipt(self) -> str:
        return self.sql("SELECT quorate.receipt()")

    def outcome(self, receipt: str) -> str:
        for _ in range(TIMEOUT_SECONDS):
            if popped := self.cache.blpop([receipt], 1):
                return popped[1]
            assert any(relay.process.poll() is None for relay in self.relays), "all relays have exited"
        raise AssertionError(f"no receipt in {TIMEOUT_SECONDS} s")

    def catch_up(self) -> None:
        """Returns when all earlier commits are applied."""
        outcome = self.outcome(self.receipt())
        assert outcome == "applied", outcome

    def jobs(self) -> list[str]:
        return self.cache.lrange("jobs", 0, -1)

    def dead_letters(self) -> list[dict[str, str]]:
        return [fields for _, fields in self.cache.xrange(f"{self.position}:dead")]


Case = Callable[[Fixture], None]


def mentions(text: str, *words: str) -> None:
    for word in words:
        assert word.lower() in text.lower(), f"wanted {word!r} in {text!r}"
