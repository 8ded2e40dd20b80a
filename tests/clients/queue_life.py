#!/usr/bin/env python3
"""
The whole life of BullMQ's queues on a cluster of three processes, while nodes and workers are killed.

    QUORATE_BIN=target/debug/quorate python tests/clients/queue_life.py [--jobs 20000] [--kill-every 5]

Jobs are added in bulk, some with delays, priorities, failing attempts, children, or by job schedulers. Three processes work on them, each
through a node of its own. Every few seconds a worker is killed while it runs jobs, and then a node, which soon comes back. One more queue is
drained, and at the end all are obliterated.

Workers write each step of a job into files. These are compared with the plan (support/queue_plan.py) and with what the queues say: every job
must be completed, and must have run once, except for attempts that failed and those that BullMQ repeated because a job had stalled. With
--redis, all this happens to a `redis-server` instead, which shows what BullMQ itself allows. Needs the same packages as job_libraries.py.
The last line is "N passed, M failed".

It takes long: `bash tests/long` runs it.
"""

import argparse
import json
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
from functools import partial

import redis

from support import queue_plan
from support.nodes import ROOT, Nodes
from support.npm import install
from support.ports import free_port
from support.wait import TIMEOUT_SECONDS, wait_until

SCRIPT = ROOT / "tests/clients/support/queue_life.mjs"
WORKERS = 3
DOWN_SECONDS = 1.5
LONGEST_SECONDS = 3600  # of a part; it ends by itself when nothing happens any more
IDS_SHOWN = 50


class Redis:
    """A redis-server that loses nothing when it is killed, with the interface of Nodes."""

    def __init__(self, folder):
        self.folder = folder
        self.ports = [free_port()]
        self.start(1)
        self.wait_ready()

    def start(self, _node):
        command = ["redis-server", "--port", str(self.ports[0]), "--save", "", "--dir", self.folder]
        command += ["--appendonly", "yes", "--appendfsync", "always"]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def wait_ready(self):
        wait_until("redis-server writes", partial(Nodes.writes, self, self.ports[0]))

    def kill(self, _node):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.kill(1)


class Workers:
    """Processes with BullMQ workers, each with a new ledger whenever it starts."""

    def __init__(self, command, ports, folder):
        self.command, self.ports, self.folder = command, ports, folder
        self.processes, self.ledgers = {}, []
        self.mutex, self.ended = threading.Lock(), False
        for number in range(WORKERS):
            self.start(number)

    def start(self, number):
        ledger = self.folder / f"ledger-{len(self.ledgers)}"
        ledger.touch()
        self.ledgers.append(ledger)
        # Only one worker has the queue whose order is checked.
        names = ["work", "ranked"] if number == 0 else ["work"]
        self.processes[number] = self.command("work", self.ports[number % len(self.ports)], ledger, *names), ledger

    def replace(self, number):
        """Kills a worker while it runs a job, and starts another."""
        process, ledger = self.processes[number]
        wait_until("a worker runs a job", lambda: self.ended or queue_plan.open_jobs(ledger), LONGEST_SECONDS)
        with self.mutex:
            if not self.ended:
                process.kill()
                process.wait()
                self.start(number)

    def end(self):
        """Lets the workers finish their jobs."""
        with self.mutex:
            self.ended = True
        for process, _ in self.processes.values():
            process.send_signal(signal.SIGTERM)
        for process, _ in self.processes.values():
            assert process.wait(TIMEOUT_SECONDS) == 0, f"a worker ended with {process.returncode}"

    def kill(self):
        with self.mutex:
            self.ended = True
        for process, _ in self.processes.values():
            process.kill()
            process.wait()


class Killer(threading.Thread):
    """Kills a worker and a node, again and again. A node is back before the next one is killed."""

    def __init__(self, nodes, workers, seconds):
        super().__init__(daemon=True)
        self.nodes, self.workers, self.seconds = nodes, workers, seconds
        self.over, self.error, self.kills = threading.Event(), None, 0

    def run(self):
        try:
            for turn in range(sys.maxsize):
                self.workers.replace(turn % WORKERS)
                if self.seconds and not self.over.is_set():
                    node = turn % len(self.nodes.ports) + 1
                    self.nodes.kill(node)
                    self.kills += 1
                    self.over.wait(DOWN_SECONDS)
                    self.nodes.start(node)
                    self.nodes.wait_ready()
                if self.over.wait(self.seconds or 5):
                    return
        except Exception as error:
            self.error = error

    def end(self):
        self.over.set()
        self.join()
        if self.error:
            raise self.error


class Life:
    def __init__(self, args, nodes, folder):
        self.args, self.nodes, self.folder = args, nodes, folder
        self.node, self.env = install(folder, "bullmq@6", "ioredis@5")
        self.plan = queue_plan.planned(args.jobs)
        (folder / "plan.json").write_text(json.dumps(self.plan))
        (folder / "found.json").write_text("[]")  # until `settle` writes it
        self.wrong = {}  # what is wrong: the ids of the jobs, or a text

    def command(self, part, port, *more, **options):
        return subprocess.Popen([self.node, SCRIPT, part, str(port), self.folder, *more], cwd=self.folder, env=self.env, **options)

    def does(self, part):
        """Runs a part to its end. The other parts can show something even if it fails."""
        begun = time.monotonic()
        process = self.command(part, self.nodes.ports[-1], stderr=subprocess.PIPE, text=True)
        try:
            _, errors = process.communicate(timeout=LONGEST_SECONDS)
        finally:
            process.kill()
        print(f"  {part}: {time.monotonic() - begun:.1f} s", flush=True)
        lines = [line for line in errors.splitlines() if "Error: " in line]
        self.wrong[part] = [] if process.returncode == 0 else lines or [errors]

    def run(self):
        self.does("schedule")  # before there are workers, since a scheduler that is added twice would begin anew
        workers = Workers(self.command, self.nodes.ports, self.folder)
        killer = Killer(self.nodes, workers, self.args.kill_every)
        killer.start()
        try:
            for part in ("add", "drain", "settle"):
                self.does(part)
            workers.end()
            self.does("obliterate")
        finally:
            workers.kill()
            killer.end()
        print(f"  {killer.kills} nodes and {len(workers.ledgers) - WORKERS} workers were killed")
        found = json.loads((self.folder / "found.json").read_text())
        table, wrong = queue_plan.judge(self.plan, found, workers.ledgers)
        print(table)
        self.wrong |= wrong
        left = {key.decode() for port in self.nodes.ports for key in redis.Redis(port=port).keys("bull:*")}
        self.wrong["left after obliterate"] = sorted(left)
        return self.wrong


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=500)
    parser.add_argument("--kill-every", type=float, default=5, metavar="SECONDS", help="between two deaths of nodes; 0: none dies")
    parser.add_argument("--redis", action="store_true", help="use a redis-server instead of Quorate")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        nodes = Redis(folder) if args.redis else Nodes(folder, kills=True)
        try:
            wrong = Life(args, nodes, folder).run()
        finally:
            nodes.stop()
    for what, ids in wrong.items():
        more = f" and {len(ids) - IDS_SHOWN} more" if len(ids) > IDS_SHOWN else ""
        print(f"{what}: {'FAILED: ' + ', '.join(ids[:IDS_SHOWN]) + more if ids else 'ok'}")
    failed = sum(map(bool, wrong.values()))
    print(f"{len(wrong) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
