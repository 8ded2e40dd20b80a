"""A cluster of three processes, for the scripts in tests/clients."""

import json
import os
import pathlib
import re
import subprocess
from functools import partial

import redis

from support.ports import free_port
from support.wait import wait_until

ROOT = pathlib.Path(__file__).resolve().parents[3]
NODES = 3
STOP_SECONDS = 30
READY_KEYS = [f"ready:{n}" for n in range(12)]


def without_elections(text):
    """With the shipped timeouts, a node that waits half a second for a processor loses its groups."""
    for name, shipped, long in (("min", 400, 4000), ("max", 800, 5000)):
        text = text.replace(f"# election_{name}_ms = {shipped}", f"election_{name}_ms = {long}")
    return text


def with_memcached(text):
    return re.sub(r'(?m)^client = "127\.0\.0\.1:70(\d+)"$', r'\g<0>\nmemcached = "127.0.0.1:73\1"', text)


class Nodes:
    """Three processes on free ports, with the shipped config. `edit` may change the config's text. Only a test that `kills` nodes has the
    shipped election timeouts."""

    def __init__(self, folder, edit=lambda text: text, kills=False):
        self.folder, self.kills = folder, kills
        shipped = (ROOT / "cluster-configs/three-nodes.toml").read_text()
        # Leaders must stay where a test expects them, wherever its clients connect.
        text = edit(shipped.replace('# leaders = "near"', 'leaders = "spread"'))
        text = text if kills else without_elections(text)
        # Node 2 runs its tasks on one thread; on the others, two tasks may run at the same moment. Node 3 has two connections per peer.
        for node, threads in ((1, 2), (2, 1), (3, 5)):
            text = text.replace(f"\nid = {node}\n", f"\nid = {node}\nthreads = {threads}\n")
        ports = sorted(set(re.findall(r"127\.0\.0\.1:(\d+)", text)))
        fresh = {port: free_port() for port in ports}
        self.config = folder / "cluster.toml"
        self.config.write_text(re.sub(r"(127\.0\.0\.1:)(\d+)", lambda m: f"{m[1]}{fresh[m[2]]}", text))
        clients = re.findall(r'(?m)^client\s*=\s*"127\.0\.0\.1:(\d+)"', text)
        self.ports = [fresh[port] for port in clients]
        self.memcached_ports = [fresh[port] for port in re.findall(r'(?m)^memcached = "127\.0\.0\.1:(\d+)"', text)]
        self.processes = {}
        for node in (1, 2, 3):
            self.start(node)
        try:
            self.wait_ready()
        except AssertionError:
            self.stop()
            raise

    def program(self, node):
        return os.environ["QUORATE_BIN"]

    def start(self, node):
        command = [self.program(node), "server", "--config", self.config, "--node", str(node)]
        command += ["--data-dir", self.folder / f"data{node}"]
        with open(self.folder / f"node{node}.log", "ab") as log:
            self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def wait_ready(self):
        try:
            for port in self.ports:
                wait_until(f"the node at {port} writes", partial(self.writes, port))
        except AssertionError:
            self.print_logs()
            raise

    def print_logs(self):
        for node, process in self.processes.items():
            lines = (self.folder / f"node{node}.log").read_text(errors="replace").splitlines()
            print(f"node {node} (exit code {process.poll()}):", *lines[-20:], sep="\n  ", flush=True)

    def writes(self, port):
        """Whether a node can write 12 keys, which probably lie on all shards."""
        try:
            client = redis.Redis(port=port)
            return all(client.set(key, 1) for key in READY_KEYS)
        except redis.RedisError:
            return False

    def delete_ready_keys(self):
        """Deletes the keys that `wait_ready` has written."""
        redis.Redis(port=self.ports[0]).delete(*READY_KEYS)

    def leads(self, node):
        """Whether a node leads a shard, according to its status."""
        client = redis.Redis(port=self.ports[node - 1])
        status = json.loads(client.execute_command("QUORATE", "STATUS"))
        groups = {group["group"]: group["leader"] for group in status["groups"]}
        return any(name.startswith("shard-") and leader == node for name, leader in groups.items())

    def kill(self, node):
        assert self.kills, "this test kills nodes: start them with `kills=True`"
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def terminate(self):
        """Sends SIGTERM to all nodes, which must exit with 0."""
        for process in self.processes.values():
            process.terminate()
        codes = [process.wait(STOP_SECONDS) for process in self.processes.values()]
        assert not any(codes), f"the nodes have exited with {codes}"

    def stop(self):
        while self.processes:
            _, process = self.processes.popitem()
            process.kill()
            process.wait()
