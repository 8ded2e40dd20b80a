"""Runs `quorate relay` and its subcommands."""

import contextlib
import http.client
import os
import pathlib
import re
import signal
import subprocess

from support.ports import free_port
from support.wait import TIMEOUT_SECONDS


def addresses(ports: list[int]) -> list[str]:
    return [f"127.0.0.1:{port}" for port in ports]


def run(*arguments: str, code: int = 0, env: dict[str, str] | None = None) -> str:
    """Runs `quorate relay` to its end, checks the exit code, and returns all output."""
    command = [os.environ["QUORATE_BIN"], "relay", *arguments]
    done = subprocess.run(command, env=os.environ | (env or {}), input="", capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)
    assert done.returncode == code, f"{arguments} exited with {done.returncode}, not {code}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


class Relay:
    """A relay in the background, with its log in `folder`."""

    def __init__(self, folder: pathlib.Path, *arguments: str, env: dict[str, str] | None = None) -> None:
        self.port = free_port()
        self.log = folder / f"relay{self.port}.log"
        self.command = [os.environ["QUORATE_BIN"], "relay", *arguments, "--metrics", f"127.0.0.1:{self.port}"]
        self.env = os.environ | (env or {})
        self.start()

    def start(self) -> None:
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def check_alive(self) -> None:
        assert self.process.poll() is None, f"the relay has exited with {self.process.returncode}: {self.said()}"

    def metrics(self) -> str:
        """The page /metrics, which is empty until the relay listens."""
        self.check_alive()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)) as connection:
            try:
                connection.request("GET", "/metrics")
            except ConnectionRefusedError:
                return ""
            return connection.getresponse().read().decode()

    def metric(self, name: str) -> float:
        """The value of quorate_relay_NAME. A missing one is NaN, which is neither equal to, above nor below any number."""
        found = re.search(rf"(?m)^quorate_relay_{name}{{.*}} (\S+)$", self.metrics())
        return float(found[1] if found else "nan")

    def is_active(self) -> bool:
        return self.metric("active") == 1

    def peak_bytes(self) -> int:
        """The most resident memory so far."""
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024

    def exits(self, code: int) -> str:
        """Waits for the exit, and returns the log."""
        assert self.process.wait(TIMEOUT_SECONDS) == code, f"the relay exited with {self.process.returncode}, not {code}: {self.said()}"
        return self.said()

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        self.exits(0)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
