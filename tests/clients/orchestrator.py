#!/usr/bin/env python3
"""Restarts, empties, adds and removes nodes as Kubernetes would, with the Helm chart's variables and probes, while clients write.

    QUORATE_BIN=target/release/quorate python tests/clients/orchestrator.py [--seed 7] [--rounds 10] [--bootstrap-nodes 1]

Between steps it waits only for the probes, and for a removal as deploy/README.md says. All shards must take writes while a node is down, and
no acknowledged write may be lost. Needs helm, and the packages `redis` and `pyyaml`.

It takes long: `bash tests/long` runs it.
"""

import argparse
import itertools
import json
import os
import pathlib
import random
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis

from support.helm import RELEASE, Helm, Object, Refused, container_of
from support.pods import PASSWORD, PODS_MAX, Pods
from support.wait import wait_until

PODS_MIN = 3
STEPS = ("terminate", "kill", "empty", "add", "remove")
MAXMEMORY = 1 << 30
# Enough for elections on a busy machine. The stopped node stays down meanwhile, so a lost quorum doesn't come back.
WRITABLE_SECONDS = 30
WRITE_EVERY_SECONDS = 0.01


def connect(port: int) -> redis.Redis:
    return redis.Redis.from_url(f"redis://:{PASSWORD}@127.0.0.1:{port}", socket_timeout=5, decode_responses=True)


class Ledger:
    """Writes keys that are never written again, and remembers the acknowledged ones."""

    def __init__(self, pods: Pods) -> None:
        self.pods = pods
        self.clients = {pod: connect(port) for pod, port in pods.ports.items()}
        self.numbers = itertools.count()
        self.acknowledged: list[str] = []
        self.done = threading.Event()
        # A hash tag for each shard.
        self.tags = list({str(self.clients[1].execute_command("QUORATE", "SHARDS", "OF", tag)): tag for tag in range(200)}.values())
        assert len(self.tags) == len(self.clients[1].execute_command("QUORATE", "SHARDS")) > 1

    def write(self, pod: int, tags: list[int]) -> bool:
        keys = [f"{{{tag}}}{next(self.numbers)}" for tag in tags]
        try:
            self.clients[pod].mset({key: key for key in keys})
        except redis.RedisError:
            return False
        self.acknowledged.extend(keys)
        return True

    def keep_writing(self) -> int:
        """Writes to one or two shards through any pod. Returns how often that was acknowledged."""
        count = 0
        while not self.done.wait(WRITE_EVERY_SECONDS):
            count += self.write(random.choice(list(self.pods.processes)), random.sample(self.tags, random.randint(1, 2)))
        return count

    def check_writable(self) -> None:
        running = sorted(self.pods.processes)
        wait_until(f"pods {running} write to all shards", lambda: all(self.write(pod, self.tags) for pod in running), WRITABLE_SECONDS)

    def check_kept(self) -> None:
        for pod, at in itertools.product(self.pods.processes, range(0, len(self.acknowledged), 1000)):
            keys = self.acknowledged[at : at + 1000]
            lost = [key for key, value in zip(keys, self.clients[pod].mget(keys), strict=True) if key != value]
            assert not lost, f"pod {pod} lacks acknowledged keys, such as {lost[:5]}"


class Orchestrator:
    def __init__(self, pods: Pods, options: argparse.Namespace) -> None:
        self.pods, self.options, self.helm = pods, options, Helm(pods.folder)
        self.random, self.begun = random.Random(options.seed), time.monotonic()
        first = options.bootstrap_nodes
        # Short names, as chart 0.2.0 had them.
        # Four shards were the default of earlier releases. The cluster has to keep them when the update removes the setting.
        settings = {"maxmemory": MAXMEMORY, "shards": 4}
        self.values: Object = {"nodes": first, "bootstrapNodes": first, "clusterDomain": "none", "settings": settings}
        self.workload = self.helm.render(**self.values)["StatefulSet"]
        self.start(*range(1, first + 1))
        # What a single node needs before others can join it, and from then on.
        self.lasting: Object = {"existing": True} if first == 1 else {}
        if self.lasting:
            self.upgrade(settings=settings | self.lasting)
            self.pods.stop(1, signal.SIGTERM)
            self.start(1)
        self.ledger = Ledger(pods)

    @property
    def count(self) -> int:
        return self.workload["spec"]["replicas"]

    def tell(self, what: str) -> None:
        print(f"{time.monotonic() - self.begun:5.1f} s, {self.count} pods: {what}", flush=True)

    def upgrade(self, **changes: object) -> None:
        """`helm upgrade --reuse-values`. It is repeated while the chart says to wait for a pod."""

        def is_accepted() -> bool:
            self.helm.install(self.workload, {pod: self.pods.status(pod) for pod in self.pods.processes})
            try:
                self.workload = self.helm.render(**self.values | changes)["StatefulSet"]
            except Refused as refusal:
                if "a node is not ready" not in str(refusal):
                    raise
                return False
            return True

        wait_until("the chart finds all pods ready", is_accepted)
        self.values |= changes

    def start(self, *pods: int) -> None:
        for pod in pods:
            self.pods.start(pod, container_of(self.workload))
        self.pods.wait_ready(*pods)

    def restart(self, pod: int, how: signal.Signals, empty: bool = False) -> None:
        self.tell(f"{how.name} to pod {pod}{', and a new volume' if empty else ''}")
        self.pods.stop(pod, how)
        if empty:
            self.pods.empty(pod)
        self.ledger.check_writable()
        self.start(pod)

    def empty(self, pod: int) -> None:
        self.restart(pod, self.random.choice((signal.SIGTERM, signal.SIGKILL)), empty=not self.options.keep_volumes)

    def scale_out(self, count: int) -> None:
        self.tell(f"scale out to {count}")
        new = range(self.count + 1, count + 1)
        self.upgrade(nodes=count)
        self.start(*new)

    def nodes(self, *words: str) -> tuple[int, str]:
        ran = self.pods.run(1, ["nodes", *words, f"--addr={RELEASE}:6379"])
        return ran.returncode, ran.stdout or ran.stderr

    def scale_in(self) -> None:
        pod = self.count
        self.tell(f"remove pod {pod}")
        [member] = [row["id"] for row in json.loads(self.nodes("--json")[1]) if row["client"].endswith(f":{self.pods.ports[pod]}")]
        code, said = self.nodes("remove", str(member))
        assert code == 0, said
        wait_until(f"node {member} is removed, and has exited", lambda: self.pods.processes[pod].poll() is not None and self.nodes()[0] == 0)
        # The kubelet restarts it. The chart must understand the errors of both runs.
        self.tell(f"pod {pod} has exited")
        before = self.workload
        self.upgrade(nodes=pod - 1)
        self.workload = before
        self.pods.start(pod, container_of(before))
        self.pods.processes[pod].wait(60)
        self.upgrade(nodes=pod - 1)
        self.pods.stop(pod, signal.SIGTERM)
        self.pods.empty(pod)

    def limits(self) -> list[int]:
        return [int(connect(self.pods.ports[pod]).config_get("maxmemory")["maxmemory"]) for pod in sorted(self.pods.processes)]

    def update(self) -> None:
        """One rolling update gives the pods their full names, and removes a setting."""
        self.tell("rolling update")
        assert set(self.limits()) == {MAXMEMORY}, self.limits()
        settings = self.values["settings"] if self.options.keep_setting else self.lasting
        self.upgrade(clusterDomain="cluster.local", settings=settings)
        for pod in range(self.count, 0, -1):
            self.restart(pod, signal.SIGTERM)
        assert set(self.limits()) == {settings.get("maxmemory", 0)}, f"maxmemory of the pods after the update: {self.limits()}"

    def step(self, kind: str) -> None:
        pod = self.random.randint(1, self.count)
        if kind == "empty":
            self.empty(pod)
        elif kind in ("terminate", "kill"):
            self.restart(pod, signal.SIGTERM if kind == "terminate" else signal.SIGKILL)
        elif kind == "add":
            self.scale_out(self.random.randint(self.count + 1, PODS_MAX))
        else:
            # A single round removes one pod, to be quick.
            for _ in range(1 if self.options.rounds == 1 else self.random.randint(1, self.count - PODS_MIN)):
                self.scale_in()

    def operate(self) -> None:
        self.scale_out(5)
        self.update()
        # Emptying joined nodes proves nothing before they have replicas.
        wait_until("pods 4 and 5 have their replicas", self.is_spread)
        for pod in (5, 4, 1):
            self.empty(pod)
        for _ in range(self.options.rounds):
            for kind in self.random.sample(STEPS, len(STEPS)):
                if (kind, self.count) not in (("add", PODS_MAX), ("remove", PODS_MIN)):
                    self.step(kind)

    def is_spread(self) -> bool:
        replicas = [row["replicas"] for row in json.loads(self.nodes("--json")[1])]
        return 2 * min(replicas) >= max(replicas)

    def run(self) -> None:
        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(self.ledger.keep_writing) for _ in range(2)]
            try:
                self.operate()
            finally:
                self.ledger.done.set()
        assert all(writer.result() > 0 for writer in writers), "the steps ran without load"
        self.ledger.check_writable()
        self.ledger.check_kept()
        assert len(json.loads(self.nodes("--json")[1])) == self.count, f"members and pods differ:\n{self.nodes()[1]}"
        self.tell(f"all {len(self.ledger.acknowledged)} acknowledged keys are there")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    # With 154, no pod restarts so often that it has to sit out the probation of a crash loop.
    parser.add_argument("--seed", type=int, default=os.environ.get("QUORATE_TEST_SEED", "154"), help="chooses the steps and their pods")
    parser.add_argument("--rounds", type=int, default=1, help="a round has each kind of step once, in random order")
    parser.add_argument("--bootstrap-nodes", type=int, choices=(1, 2, 3), default=3)
    parser.add_argument("--keep-volumes", action="store_true", help="restart pods instead of emptying them")
    parser.add_argument("--keep-setting", action="store_true", help="remove no setting in the rolling update")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as folder, Pods(pathlib.Path(folder)) as pods:
        Orchestrator(pods, options).run()


if __name__ == "__main__":
    main()
