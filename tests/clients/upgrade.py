#!/usr/bin/env python3
"""Upgrades a cluster of the previous release to this one under load, with the real program of each. `bash tests/long` runs it.

    QUORATE_BIN=target/debug/quorate python tests/clients/upgrade.py [finalized] [never-finalized]

The first case begins with a new cluster. It upgrades node by node, rolls back node by node, upgrades again, finalizes, and kills and starts
all nodes. On the way, each release refills an emptied node of the other. The second case begins with older data that the previous release
has opened without finalizing. It rolls back after the first node, and then upgrades in the same way. The clients of support/bank.py connect
directly, through the previous release's proxy, and through its packages.

After each step, all clients must get work done and all replicas must be equal. No node may end by itself or halt a replica, and no client of
the proxy or a package may get an error until all nodes are killed. Needs the package `redis`, and what support/previous_release.py needs.
"""

import collections
import contextlib
import http.client
import importlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

import redis

from support import bank, previous_release, released
from support.drivers import Driver
from support.expect import equal
from support.nodes import STOP_SECONDS, Nodes, with_memcached
from support.ports import free_port
from support.wait import wait_until

NODES = (1, 2, 3)
# Data that follows older rules than those of the previous release.
NEVER_FINALIZED = "cbcbbb2"
# Replicas are compared often. The other times are longer than the shipped ones, since unoptimised nodes may share few cores.
TIMEOUTS = {"digest_ms": 500, "heartbeat_ms": 250, "election_min_ms": 1500, "election_max_ms": 2000, "recovery_ms": 3000, "txn_ms": 15000, "request_ms": 20000}
# So many transfers begin right before a node is stopped.
BUSY_TRANSFERS = 8
# A log keeps a quarter of SNAPSHOT_LOG_BYTES behind a snapshot, so it can't keep an entry with a filler.
SNAPSHOT_LOG_BYTES = 256 * 1024
FILLER_BYTES = 200_000
# What a node logs if its replica or another one differs, or if a thread has crashed.
ALARMS = re.compile(r".*(diverged|differs? from|panicked).*")


def configure(text, reads):
    for key, value in (TIMEOUTS | {"reads": reads, "snapshot_log_bytes": SNAPSHOT_LOG_BYTES}).items():
        text, count = re.subn(rf"(?m)^(# )?{key} = .*$", f"{key} = {json.dumps(value)}", text)
        assert count == 1, f"the shipped config has {key} {count} times"
    return with_memcached(text)


class Cluster(Nodes):
    """Nodes that begin with the old program, and that an operator restarts with either."""

    def __init__(self, folder, reads):
        self.releases = {"old": previous_release.program(), "new": os.environ["QUORATE_BIN"]}
        self.runs = dict.fromkeys(NODES, "old")
        self.load = None
        super().__init__(folder, lambda text: configure(text, reads), kills=True)
        self.admin_ports = [int(port) for port in re.findall(r'(?m)^admin = "127\.0\.0\.1:(\d+)"', self.config.read_text())]
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports]
        self.clients = {node: bank.connect(port) for node, port in zip(NODES, self.ports, strict=True)}

    def program(self, node):
        return self.releases[self.runs[node]]

    def wait(self, what, holds):
        """Waits for a condition, which may get passing errors. Fails at once if a node has ended or a client has seen a fault."""

        def look():
            ended = {node: process.returncode for node, process in self.processes.items() if process.poll() is not None}
            assert not ended, f"nodes have ended by themselves, with the exit codes {ended}"
            assert not (self.load and self.load.failures), "\n".join(self.load.failures)
            try:
                return holds()
            except redis.RedisError as error:
                if not bank.is_passing(error):
                    raise
                return False

        wait_until(what, look)

    def ask(self, node, *command):
        """The reply to a command that may be repeated."""
        replies = []
        self.wait(f"node {node} answers {command}", lambda: replies.append(self.clients[node].execute_command(*command)) or replies)
        return replies[0]

    def wait_for_probe(self, node, probe):
        def passes():
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.admin_ports[node - 1], timeout=bank.TIMEOUT_SECONDS)) as admin:
                try:
                    admin.request("GET", f"/health/{probe}")
                    return admin.getresponse().status == 200
                except ConnectionError:
                    return False

        self.wait(f"node {node} passes /health/{probe}", passes)

    def upgrade(self, node):
        """What `quorate upgrade --json` prints."""
        return json.loads(self.ask(node, "QUORATE", "UPGRADE"))

    def get_busy(self):
        """Returns when many transfers are under way."""
        begun = len(self.load.transfers())
        self.load.demand()
        self.wait("the tellers are at work", lambda: len(self.load.transfers()) >= begun + BUSY_TRANSFERS)

    def restart(self, node, release, emptied=False):
        """Returns as soon as the node serves a client."""
        if emptied:
            self.purge_logs()
        self.wait_for_probe(node, "stop")
        self.get_busy()
        process = self.processes[node]
        process.terminate()
        equal(process.wait(STOP_SECONDS), 0)
        if emptied:
            shutil.rmtree(self.folder / f"data{node}")
        self.runs[node] = release
        self.start(node)
        self.ask(node, "GET", bank.ACCOUNTS[0])

    def account_per_shard(self):
        return list({str(self.ask(1, "QUORATE", "SHARDS", "OF", account)): account for account in bank.ACCOUNTS}.values())

    def purge_logs(self):
        """Makes all nodes drop the beginning of each shard's log, so that only a snapshot can refill a node."""

        def is_purged(node):
            groups = json.loads(self.clients[node].execute_command("QUORATE", "STATUS"))["groups"]
            sizes = [group["log_bytes"] for group in groups if group["group"].startswith("shard-")]
            return max(sizes) < FILLER_BYTES

        fillers = [f"{{{account}}}:filler" for account in self.account_per_shard()]
        for key in fillers:
            self.ask(1, "SET", key, "x" * FILLER_BYTES)
        for node in NODES:
            for key in fillers:
                equal(self.ask(node, "STRLEN", key), FILLER_BYTES)
            self.ask(node, "SAVE")
        self.wait("the fillers have left all logs", lambda: all(map(is_purged, NODES)))

    def kill_and_start_all(self):
        self.load.has_quorum = False
        self.get_busy()
        for node in NODES:
            self.kill(node)
        for node in NODES:
            self.start(node)

    def finalize(self):
        self.wait("the upgrade can be finalized", lambda: self.upgrade(1)["state"] == "ready")
        self.get_busy()
        command = [self.releases["new"], "upgrade", "--finalize", "--addr", self.addresses[0]]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode in (0, 4), done  # 4: some groups have yet to switch
        self.wait("the upgrade is final", lambda: all(self.upgrade(node)["state"] == "final" for node in NODES))

    def compare_replicas(self):
        """Waits until the replicas of each group have been seen at one log index, and checks that they are equal there."""
        seen = collections.defaultdict(dict)

        def all_compared():
            for node in NODES:
                for group, index, digest, *_ in self.clients[node].execute_command("QUORATE", "DIGEST"):
                    seen[group, index][node] = digest
            different = {place: digests for place, digests in seen.items() if len(set(digests.values())) > 1}
            assert not different, f"replicas differ: {different}"
            return seen and {group for group, _ in seen} == {group for (group, _), digests in seen.items() if len(digests) == len(NODES)}

        self.load.may_run.clear()
        self.wait("the replicas of each group are at one log index", all_compared)
        self.load.may_run.set()

    def check_logs(self):
        for node in NODES:
            alarm = ALARMS.search((self.folder / f"node{node}.log").read_text(errors="replace"))
            assert not alarm, f"node {node} has logged: {alarm[0]}"

    def check_step(self):
        for node in NODES:
            self.wait_for_probe(node, "caught-up")
        self.get_busy()
        # In the middle of the load, so that the next start finds transactions both in the snapshots and in the log behind them.
        for node in NODES:
            self.ask(node, "SAVE")
        self.wait("each kind of request of each client succeeds", self.load.has_met_demand)
        self.compare_replicas()
        for node in NODES:
            equal(self.ask(node, "QUORATE", "HALTED"), [])
        self.check_logs()


def start_proxy(stack, cluster):
    """Starts the old proxy, and returns its port."""
    port = free_port()
    command = [cluster.releases["old"], "proxy", "--listen", str(port), "--addr", ",".join(cluster.addresses), "--deadline", str(bank.DEADLINE_SECONDS)]
    proxy = stack.enter_context(subprocess.Popen([*command, "--log", "error"], stdout=subprocess.DEVNULL))
    stack.callback(proxy.kill)
    cluster.wait("the proxy answers", bank.connect(port).ping)
    return port


def open_bank(cluster):
    cluster.ask(1, "MSET", *(word for account in bank.ACCOUNTS for word in (account, bank.OPENING_BALANCE)))
    assert len(cluster.account_per_shard()) >= 4, "the accounts are on too few shards"
    # Numbered requests of other users than `default` are recorded under the user's name.
    cluster.ask(1, "ACL", "SETUSER", "teller", "on", ">not-a-secret", "~*", "+@all")
    # Without this, the old release may lose the job of a plain connection with its node.
    cluster.ask(1, "CONFIG", "SET", "redeliver-pops", "queue:*")


def make_clients(stack, cluster):
    def package(first):
        nodes = cluster.addresses[first:] + cluster.addresses[:first]
        return old_package.Redis(nodes, db=bank.DATABASE, decode_responses=True, deadline=bank.DEADLINE_SECONDS)

    old_package = importlib.import_module("quorate")
    equal(pathlib.Path(old_package.__file__).parents[1], previous_release.python_package())
    proxy = start_proxy(stack, cluster)
    # The name of each way to the cluster, whether it resumes at another node, and a client of redis-py.
    ways = [(f"node-{node}", False, bank.connect(port)) for node, port in zip(NODES, cluster.ports, strict=True)]
    ways += [("proxy", True, bank.connect(proxy)), ("redis-py", True, package(0))]
    publishers = [bank.Publisher(*way) for way in ways]
    clients = [*publishers, *(bank.LibraryTeller(*way) for way in ways)]
    for number, (name, resumes, client) in enumerate(ways):
        stack.callback(client.close)
        producer = bank.Producer(name, stack.enter_context(package(number % len(NODES))))
        clients += [producer, bank.Consumer(name, resumes, client, producer), bank.Subscriber(name, client, publishers)]
    clients += [bank.Auditor(f"auditor-{name}", client) for name, resumes, client in ways if not resumes]
    clients.append(bank.RepeatingTeller("repeater", [bank.connect(port, username="teller", password="not-a-secret") for port in cluster.ports]))
    for library, program in previous_release.drivers(cluster.folder).items():
        driver = Driver(program, {"nodes": cluster.addresses, "db": bank.DATABASE, "deadline_ms": bank.DEADLINE_SECONDS * 1000})
        stack.callback(driver.close)
        clients.append(bank.DriverTeller(library, driver))
    return clients


def upgrade(cluster, is_finalized):
    """All steps. Returns the faults after which it could go on."""
    begun, faults = time.monotonic(), []

    def done(step):
        cluster.check_step()
        rules = cluster.upgrade(1)["rules"]
        if rules >= old_rules:
            cluster.load.allow_begin()
        print(f"{time.monotonic() - begun:4.0f} s  {' '.join(cluster.runs.values())}  rules {rules}  {step}", flush=True)

    def restart(node, release, emptied=False):
        cluster.restart(node, release, emptied)
        # A new node serves nobody under older rules than those of the old release, and goes no further until the upgrade is finalized.
        if (rules := cluster.upgrade(node)["rules"]) != old_rules and release == "new":
            faults.append(f"node {node} serves clients with the new release under rules {rules}, not {old_rules}")
        done(f"node {node} was {'refilled' if emptied else 'restarted'}")

    before = cluster.upgrade(1)
    old_rules = before["newest"]
    equal(before["rules"] == old_rules, is_finalized)
    done("the clients have begun")
    if is_finalized:
        for release in "new", "old":
            restart(1, release)
            restart(1, release, emptied=True)  # only nodes of the other release can refill it
            restart(2, release)
            restart(3, release)
    else:
        restart(1, "new")
        restart(1, "old")
    for node in reversed(NODES):
        restart(node, "new")
    cluster.finalize()
    done("the upgrade was finalized")
    cluster.kill_and_start_all()
    done("all nodes were killed and started")
    after = cluster.upgrade(1)
    equal((after["state"], after["rules"]), ("final", after["newest"]))
    return faults


def run(stack, is_finalized):
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    if not is_finalized:
        released.unpack(NEVER_FINALIZED, folder)
    cluster = Cluster(folder, reads="local" if is_finalized else "index")
    stack.callback(cluster.stop)
    try:
        open_bank(cluster)
        load = cluster.load = bank.Load(make_clients(stack, cluster))
        stack.callback(load.stop)
        faults = upgrade(cluster, is_finalized)
        load.stop()
        cluster.wait("the clients have stopped", load.has_stopped)
        cluster.wait("each job was received or is in its list", lambda: not load.missing_jobs(cluster.clients[1]))
        for client in cluster.clients.values():
            load.check(client)
        if not is_finalized:
            faults += released.wrong_answers(cluster, NEVER_FINALIZED)
        cluster.terminate()
        cluster.check_logs()
    except BaseException:
        cluster.print_logs()
        for client in cluster.load.clients if cluster.load else []:
            if client.errors or not all(client.done.values()):
                print(f"{client.name}: {client.done}, {len(client.errors)} errors, the last {client.errors[-1:]}")
        raise
    outcomes = collections.Counter(transfer.runs for transfer in load.transfers())
    print(f"transfers: {outcomes[1,]} acknowledged, {outcomes[0,]} in conflict or too slow, {outcomes[0, 1]} with an error")
    return faults


def main():
    cases = {"finalized": True, "never-finalized": False}
    names = sys.argv[1:] or list(cases)
    assert set(names) <= set(cases), f"name some of {list(cases)}"
    sys.path.insert(0, str(previous_release.python_package()))
    failed = 0
    for name in names:
        print(f"--- {name}", flush=True)
        with contextlib.ExitStack() as stack:
            faults = run(stack, cases[name])
        for fault in faults:
            print(f"FAILED: {fault}", flush=True)
        failed += bool(faults)
    print(f"{len(names) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


main()
