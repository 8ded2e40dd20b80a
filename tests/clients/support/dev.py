"""A cluster of `quorate dev`, for the scripts in tests/clients that test memcached clients."""

import os
import signal
import subprocess

from support.ports import free_base_port
from support.wait import wait_until

NODES = 3
READY_SECONDS = 60
STOP_SECONDS = 30


class Cluster:
    def __init__(self, binary, folder):
        self.base = free_base_port(NODES)
        command = [binary, "dev", "--base-port", str(self.base), "--data-dir", os.path.join(folder, "data")]
        command += ["--nodes", str(NODES), "--shards", "4"]
        print("+", *command, flush=True)
        self.log_path = os.path.join(folder, "log")
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until_ready(self):
        wait_until("the nodes are ready", self.is_ready, READY_SECONDS)

    def is_ready(self):
        assert self.process.poll() is None, f"the cluster has exited: {self.said().decode(errors='replace')}"
        return b"\nready" in b"\n" + self.said()

    def said(self):
        with open(self.log_path, "rb") as log:
            return log.read()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        code = self.process.wait(timeout=STOP_SECONDS)
        assert code == 0, f"the cluster exited with {code}: {self.said().decode(errors='replace')}"
