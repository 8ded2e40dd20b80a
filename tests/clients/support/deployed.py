"""Runs `quorate relay` with the arguments and variables that the Helm chart, Compose and systemd give it."""

import contextlib
import http.client
import os
import pathlib
import re
import string
import subprocess
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

import yaml

from support.helm import Object
from support.wait import TIMEOUT_SECONDS, wait_until

DEPLOY = pathlib.Path(__file__).resolve().parents[3] / "deploy"


class Command(NamedTuple):
    words: list[str]
    variables: dict[str, str]

    def local(self, places: dict[str, object]) -> Command:
        """Replaces addresses and paths with those of this machine."""
        pattern = re.compile("|".join(map(re.escape, places)))

        def replace(text: str) -> str:
            return pattern.sub(lambda match: str(places[match[0]]), text)

        return Command([replace(word) for word in self.words], {name: replace(value) for name, value in self.variables.items()})

    def line(self) -> list[str]:
        return [os.path.abspath(os.environ["QUORATE_BIN"]), *self.words]

    def run(self, *more: str) -> subprocess.CompletedProcess[str]:
        line = [*self.line(), *more]
        return subprocess.run(line, env=self.variables, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)


def of_container(container: Object, secrets: dict[str, dict[str, str]], ip: str = "127.0.0.1") -> Command:
    """As the kubelet would start it in a pod with this IP address."""
    variables: dict[str, str] = {}
    for variable in container["env"]:
        match variable:
            case {"value": value}:
                pass
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                value = secrets[name][key]
            case _:
                value = {"status.podIP": ip}[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[variable["name"]] = value
    return Command([re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], word) for word in container["args"]], variables)


def overlay() -> dict[str, Object]:
    """The services that compose.relay.yaml adds."""
    return yaml.safe_load((DEPLOY / "docker/compose.relay.yaml").read_text())["services"]


def of_service(name: str) -> Command:
    service = overlay()[name]
    return Command(service["command"], service["environment"])


def of_unit(name: str, **edits: str) -> Command:
    """As systemd would start quorate-relay@NAME, with an edited copy of the shipped environment file."""
    settings = (DEPLOY / "systemd/relay-quorate.env").read_text()
    assert edits.keys() <= set(re.findall(r"(?m)^#?(\w+)=", settings)), "the file has a line for each variable"
    variables = dict(re.findall(r"(?m)^(\w+)=(.*)", settings)) | edits
    [line] = re.findall(r"(?m)^ExecStart=/usr/bin/quorate (.*)", (DEPLOY / "systemd/quorate-relay@.service").read_text())
    return Command(string.Template(line.replace("%i", name)).substitute(variables).split(), variables)


def page(port: int, path: str = "/metrics") -> str:
    """Empty unless a probe would pass."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
        except ConnectionError:
            return ""
        return response.read().decode() if response.status == 200 else ""


def metric(port: int, name: str, relay: str) -> float:
    [value] = re.findall(rf'(?m)^quorate_relay_{name}{{name="{relay}"}} (.*)', page(port))
    return float(value)


@contextlib.contextmanager
def running(command: Command, port: int) -> Iterator[None]:
    """Runs a relay that serves its metrics at this port. At the end, SIGTERM must stop it with code 0."""
    with tempfile.TemporaryFile() as log, subprocess.Popen(command.line(), env=command.variables, stdout=log, stderr=log) as relay:
        try:
            wait_until("the relay serves its metrics", lambda: relay.poll() is not None or page(port))
            assert relay.poll() is None, f"the relay has exited with {relay.returncode}"
            yield
            relay.terminate()
            assert relay.wait(TIMEOUT_SECONDS) == 0, f"the relay has exited with {relay.returncode}"
        except BaseException:
            relay.kill()
            log.seek(0)
            print(command.words, log.read().decode(errors="replace"), sep="\n", flush=True)
            raise
