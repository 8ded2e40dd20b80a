"""Kill the node of running applications again and again, and count their lost and doubled writes or jobs, and the errors that they see.

    python3 -m benches.clients.drill target/release/quorate [--redis PROGRAM] [--cache FOLDER]

benches/README.md explains the setups and the columns. The exit code is 1 if Quorate loses anything, or if an application on a package or behind
the proxy notices anything. Needs Node.js with npm, Go, a JDK with Maven, redis-server, and `sidekiq` (Debian: ruby-sidekiq).
"""

import argparse
import collections
import contextlib
import itertools
import json
import math
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from benches.clients.installed import LIBRARIES, WRITERS, Installed, add_cache_option
from benches.harness.beside import Client
from benches.harness.failover import Quorate, Redis
from benches.harness.peers import positive, servers, wait_until
from benches.harness.proxy import Proxy
from support.drivers import Driver

ON_PACKAGES, UNMODIFIED = [*LIBRARIES, "RQ", "BullMQ", "asynq"], ["Sidekiq", "Celery"]
# The connections that kills have to hit behind the proxy, each with a pattern for its last command. A subscriber's counts as `subscribe`.
TARGETS = {
    "Lettuce": {"connection": ".*"},
    "Redisson locks": {"scripts": "eval.*", "subscriber": "subscribe"},
    "Redisson queue": {"push": "rpush", "pop": "blpop"},
    "node-redis": {"connection": ".*"},
    "Sidekiq": {"push": "lpush|exec", "pop": "brpop"},
    "Celery": {"push": "lpush", "pop": "brpop", "acknowledgement": "zadd|zrem|hset|hdel|exec", "subscriber": "subscribe"},
}
SETUPS = {"packages": ON_PACKAGES, "unmodified": UNMODIFIED, "proxy": [*TARGETS], "redis": [*ON_PACKAGES, *TARGETS]}
# As many jobs as keep the workers busy.
BACKLOGS = {"RQ": 2, "Celery": 10, "BullMQ": 20, "asynq": 20, "Sidekiq": 20, "Redisson locks": 8, "Redisson queue": 20}
COLUMNS = ("lost", "stranded", "doubled", "errors", "left held", "held by two")
DRAIN_SECONDS = 15
NICENESS = 5  # applications must not starve the servers into failovers of their own
CONTENTS = {b"+list": "LRANGE {} 0 -1", b"+hash": "HVALS {}", b"+zset": "ZRANGE {} 0 -1"}


class Application:
    """Gives each write or job a number. It has a database to itself, by which its connections are recognised."""

    def __init__(self, name: str, db: int) -> None:
        self.name, self.db = name, db
        self.kills = self.issued = self.latest = 0  # `latest` is the highest number that has been executed
        self.acknowledged: set[int] = set()
        self.executed: collections.Counter[int] = collections.Counter()
        self.stored: set[int] = set()
        self.errors: collections.Counter[str] = collections.Counter()
        self.locks: collections.Counter[str] = collections.Counter()  # `held` after their release, or `shared`
        self.hits: collections.Counter[str] = collections.Counter()  # kills by target
        self.ends = threading.Event()

    def note_error(self, text: str) -> None:
        self.errors[re.sub(r"[0-9a-f-]{16,}|\d+", "N", text.strip())[:200]] += 1

    def missing(self) -> set[int]:
        return {number for number in self.acknowledged.copy() if number not in self.executed}

    def counts(self) -> dict[str, int]:
        missing, doubled = self.missing(), sum(times > 1 for times in self.executed.values())
        counts = (len(missing - self.stored), len(missing & self.stored), doubled, self.errors.total())
        return dict(zip(COLUMNS, (*counts, self.locks["held"], self.locks["shared"])))


class Writer(Application):
    """Appends numbers to two lists: by a command, a pipeline, a transaction and a script in turn. It repeats nothing after an error."""

    def __init__(self, name: str, db: int, program: pathlib.Path, config: dict[str, object]) -> None:
        super().__init__(name, db)
        self.driver = Driver(program, config)
        os.setpriority(os.PRIO_PROCESS, self.driver.process.pid, NICENESS)

    def run(self) -> None:
        for op in itertools.cycle(("call", "pipeline", "multi", "script")):
            numbers = range(self.issued + 1, self.issued + (2 if op in ("call", "script") else 3))
            self.issued = numbers[-1]
            commands = [["RPUSH", f"writes:{number % 2}", str(number)] for number in numbers]
            if op == "call":
                reply = self.driver.call(*commands[0])
            elif op == "script":
                reply = self.driver.ask(op, source="return redis.call('rpush', KEYS[1], ARGV[1])", keys=commands[0][1:2], args=commands[0][2:])
            else:
                reply = self.driver.ask(op, commands=commands)
            is_done = all(isinstance(length, int) for length in (reply if isinstance(reply, list) else [reply]))
            if is_done:
                self.acknowledged.update(numbers)
                self.latest = self.issued
            else:
                self.note_error(str(reply))
            if self.ends.wait(0.002 if is_done else 0.1):
                return

    def inspect(self, client: Client) -> None:
        self.executed.update(int(number) for n in range(2) for number in client.call(f"LRANGE writes:{n} 0 -1").split())

    def close(self) -> None:
        self.ends.set()
        self.driver.close()


class Jobs(Application):
    """A program of benches/drill. It enqueues each line of its input as a job, and prints `sent JOB`, `ran JOB` and `error TEXT`.

    One whose jobs take a lock also prints `shared JOB` if another job has it too, and `held JOB` if it still has it after the release.
    """

    def __init__(self, name: str, db: int, command: list[str], config: dict[str, object]) -> None:
        super().__init__(name, db)
        env, pipe = dict(os.environ, DRILL=json.dumps(config)), subprocess.PIPE
        self.process = subprocess.Popen(["nice", "-n", str(NICENESS), *command], env=env, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            if not (found := re.fullmatch(r"(sent|ran|held|shared) job<(\d+)>\n", line)):
                self.note_error(line.removeprefix("error "))
            elif found[1] == "sent":
                self.acknowledged.add(int(found[2]))
            elif found[1] != "ran":
                self.locks[found[1]] += 1
            else:
                self.executed[int(found[2])] += 1
                self.latest = max(self.latest, int(found[2]))

    def run(self) -> None:
        last = time.monotonic()
        while not self.ends.wait(0.005):
            # The whole backlog may have been refused or lost, so further jobs follow, ever more slowly.
            excess = self.issued + 1 - self.latest - BACKLOGS[self.name]
            if time.monotonic() > last + 0.5 * excess:
                self.issued, last = self.issued + 1, time.monotonic()
                print(f"job<{self.issued}>", file=self.process.stdin, flush=True)
        end = time.monotonic() + DRAIN_SECONDS
        while (self.latest < self.issued or self.missing()) and time.monotonic() < end and self.process.returncode is None:
            time.sleep(0.1)

    def inspect(self, client: Client) -> None:
        """Find the jobs that the framework still has somewhere, and may recover later."""
        for key in client.call("KEYS *").decode().split() if self.missing() else []:
            if command := CONTENTS.get(client.call(f"TYPE {key}").strip()):
                self.stored.update(map(int, re.findall(rb"job<(\d+)>", client.call(command.format(key)))))

    def close(self) -> None:
        self.ends.set()
        os.killpg(self.process.pid, signal.SIGKILL)  # with its workers
        self.process.wait()
        self.reader.join()


def all_go_on(apps: list[Writer | Jobs]) -> None:
    """Wait until each has completed a write or job that begins after this call."""
    for app, wanted in [(app, app.issued + 1) for app in apps]:
        goes_on(app, wanted)


def goes_on(app: Application, wanted: int) -> None:
    try:
        wait_until(f"{app.name} goes on", lambda: app.latest >= wanted)
    except TimeoutError as error:
        raise TimeoutError(f"{error}; it is at {app.latest} of {app.issued}, with the errors {dict(app.errors)}") from None


def connections(port: int, kind: str) -> list[dict[str, str]]:
    lines = Client(port).call(f"CLIENT LIST TYPE {kind}").decode().strip().splitlines()
    return [dict(re.findall(r"(\S+?)=(\S*)", line)) for line in lines]


def busy_connections(port: int) -> collections.Counter[int]:
    """Count by database the connections that were used in about the last second, without those of subscribers."""
    return collections.Counter(int(client["db"]) for client in connections(port, "normal") if int(client["idle"]) <= 1)


def kill(nodes: Quorate | Redis, at: int, turn: int, apps: list[Writer | Jobs], hit: list[Writer | Jobs]) -> None:
    """Kill a node, and start it again when all applications go on without it."""
    nodes.processes[at].kill()
    nodes.processes[at].wait()
    for app in hit:
        app.kills += 1
    print(f"{time.strftime('%X')} kill {turn}: node {at + 1}, under {', '.join(app.name for app in hit)}", file=sys.stderr)
    all_go_on(apps)
    nodes.restart(at)


def through_kills(nodes: Quorate | Redis, apps: list[Writer | Jobs], kills: int) -> None:
    """A kill counts for the applications that have more than half of their busy connections at that node."""
    for turn in range(1, 5 * kills + 1):
        all_go_on(apps)
        behind = min(apps, key=lambda app: app.kills)
        if behind.kills >= kills:
            return
        time.sleep(random.uniform(0.2, 0.5))
        busy = [busy_connections(port) for port in nodes.ports]
        at = max((counts[behind.db], at) for at, counts in enumerate(busy))[1]
        kill(nodes, at, turn, apps, [app for app in apps if 2 * busy[at][app.db] > sum(counts[app.db] for counts in busy)])
    raise RuntimeError(f"too few kills have hit {behind.name}: its connections are spread over the nodes")


def at_work(port: int, earlier: list[dict[str, str]]) -> list[dict[str, str]]:
    """Return the connections that are blocked, or have run a command since the earlier list. `idle` won't do: the proxy's probes reset it."""
    commands = {client["id"]: client["tot-cmds"] for client in earlier}
    clients = [client for client in connections(port, "normal") if client["cmd"] != "ping"]
    return [client for client in clients if "b" in client["flags"] or client["tot-cmds"] != commands.get(client["id"])]


def targets_among(clients: list[dict[str, str]], app: Application) -> list[str]:
    commands = ["subscribe" if "P" in client["flags"] else client["cmd"] for client in clients if int(client["db"]) == app.db]
    return [target for target, pattern in TARGETS[app.name].items() if any(re.fullmatch(pattern, command) for command in commands)]


def through_aimed_kills(nodes: Quorate | Redis, apps: list[Writer | Jobs], kills: int) -> None:
    """A kill counts for the applications that have a busy connection at that node. Each of their targets gets as many kills, too."""
    for turn in range(1, 10 * kills + 1):
        all_go_on(apps)
        behind = [f"{app.name} ({target})" for app in apps for target in TARGETS[app.name] if min(app.kills, app.hits[target]) < kills]
        if not behind:
            return
        earlier = [connections(port, "normal") for port in nodes.ports]
        time.sleep(random.uniform(0.3, 0.6))
        busy = [at_work(port, clients) for port, clients in zip(nodes.ports, earlier)]
        live = [clients + connections(port, "pubsub") for clients, port in zip(busy, nodes.ports)]
        found = [[(app, target) for app in apps for target in targets_among(clients, app)] for clients in live]
        # The node with the target that has had the fewest kills; among equals, the one with the next target, and so on.
        at = min(range(len(found)), key=lambda at: [*sorted(min(app.kills, app.hits[target]) for app, target in found[at]), math.inf])
        for app, target in found[at]:
            app.hits[target] += 1
        kill(nodes, at, turn, apps, [app for app in apps if any(int(client["db"]) == app.db for client in busy[at])])
    raise RuntimeError(f"too few kills have hit {', '.join(behind)}")


def drill(setup: str, names: list[str], installed: Installed, args: argparse.Namespace) -> list[Writer | Jobs]:
    drivers = {name: installed.driver(name) for name in names if name in WRITERS}
    commands = {name: installed.framework(name) for name in names if name not in WRITERS}
    apps: list[Writer | Jobs] = []
    with ThreadPoolExecutor(len(names)) as threads, servers() as stack:
        nodes = Redis(stack, args.redis) if setup == "redis" else Quorate(stack, args.binary, args.nodes)
        ports = [Proxy(stack, args.binary, nodes.ports).port] if setup == "proxy" else nodes.sentinels
        addresses = [f"127.0.0.1:{port}" for port in ports]
        for db, name in enumerate(names, 1):
            config: dict[str, object] = {"nodes": addresses, "db": db, "sentinel": setup in ("unmodified", "redis")}
            apps.append(Writer(name, db, drivers[name], config) if name in drivers else Jobs(name, db, commands[name], config))
            stack.callback(apps[-1].close)
        runs = [threads.submit(app.run) for app in apps]
        (through_aimed_kills if setup == "proxy" else through_kills)(nodes, apps, args.kills)
        for app in apps:
            app.ends.set()
        for app, run in zip(apps, runs):
            run.result()
            client = Client(nodes.primary())
            client.call(f"SELECT {app.db}")
            app.inspect(client)
    return apps


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--redis", default="redis-server", metavar="PROGRAM")
    parser.add_argument("--kills", type=positive, default=20, help="of each application's node (default: %(default)s)")
    parser.add_argument("--nodes", type=int, choices=range(3, 10), default=3, help="of Quorate (default: %(default)s)")
    parser.add_argument("--setups", nargs="+", choices=list(SETUPS), default=list(SETUPS))
    parser.add_argument("--applications", nargs="+", choices=SETUPS["redis"], default=SETUPS["redis"])
    add_cache_option(parser)
    args = parser.parse_args()
    titles = {"packages": "Quorate, package", "unmodified": "Quorate", "proxy": "Quorate, proxy", "redis": "Redis, Sentinel"}
    has_failed = False
    with contextlib.ExitStack() as stack:
        installed = Installed(stack, args.cache)
        print(f"| application | on | kills | acknowledged | {' | '.join(COLUMNS)} |\n|---|---" + "|--:" * (2 + len(COLUMNS)) + "|")
        for setup in args.setups:
            names = [name for name in SETUPS[setup] if name in args.applications]
            for app in drill(setup, names, installed, args) if names else []:
                counts = app.counts()
                cells = " | ".join(f"{count:,}" for count in (app.kills, len(app.acknowledged), *counts.values()))
                print(f"| {app.name} | {titles[setup]} | {cells} |", flush=True)
                if app.hits:
                    print(f"{app.name}: kills of {', '.join(f'{target} {times}' for target, times in app.hits.items())}", file=sys.stderr)
                for error, times in app.errors.most_common(5):
                    print(f"{app.name}: {times} × {error}", file=sys.stderr)
                has_failed |= any(counts.values()) if setup in ("packages", "proxy") else setup == "unmodified" and counts["lost"] > 0
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
