"""Drives plain redis-py through `quorate proxy` for tests/clients/packages.py. The library keeps its retries, so the proxy must not cause any."""

import os
import re
import subprocess
from typing import Any

import redis
from common import describe
from with_threads import Driver, main


class ThroughProxy(Driver):
    def __init__(self, config: dict[str, Any]) -> None:
        command = [os.environ["QUORATE_BIN"], "proxy", "--log", "error", "--listen", "0", "--addr", ",".join(config["nodes"])]
        command += ["--deadline", str(config.get("deadline_ms", 30_000) / 1000), *(["--cacert", config["ca"]] if config.get("ca") else [])]
        # It must not outlive a driver that the suite kills.
        self.proxy = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=subprocess.PIPE, text=True)
        assert self.proxy.stdout
        super().__init__(config | {"nodes": self.proxy.stdout.readline().split()[-1:], "plain": True, "ca": None})
        self.client.connection_pool.connection_kwargs["socket_timeout"] = config.get("timeout_ms", 0) / 1000 or None
        self.waiting: list[Any] = []

    def close(self) -> None:
        super().close()
        self.proxy.terminate()
        assert self.proxy.wait() == 0

    def pipeline(self, commands: list[list[str]], transaction: bool = False) -> object:
        """The packages report one error for all commands. So does this, if they share their outcome."""
        replies: Any = super().pipeline(commands, transaction)
        has_failed = isinstance(replies[0], redis.RedisError) and re.search("UNKNOWN|given up", str(replies[0]))
        if has_failed and len({describe(reply).get("id") for reply in replies}) == 1:
            raise replies[0]
        return replies

    def begin(self, args: list[str]) -> str:
        self.waiting.append(self.client.connection_pool.get_connection())
        self.waiting[-1].send_command(*args)
        return "OK"

    def abandon(self) -> str:
        self.waiting.pop().disconnect()
        return "OK"


if __name__ == "__main__":
    main(ThroughProxy)
