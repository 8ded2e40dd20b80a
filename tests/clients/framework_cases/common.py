"""What several modules of cases need."""

import os
import pathlib
import re
import socket
import subprocess
import sys
from typing import Any

import django
import django.db
from django.conf import settings

from relay_cases.fixture import Fixture
from support.nodes import ROOT

CLIENTS = pathlib.Path(__file__).resolve().parents[1]


def dead_port(f: Fixture) -> int:
    """A port that refuses connections while the case runs. A producer that works with it has sent nothing to the cluster itself."""
    reserved = f.enter_context(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return reserved.getsockname()[1]


def start_module(f: Fixture, *arguments: str, folder: pathlib.Path = CLIENTS, **env: str) -> None:
    """Runs `python -m` until the case ends."""
    with open(f.folder / f"{f.name}-{arguments[0]}.log", "ab") as log:
        process = subprocess.Popen([sys.executable, "-m", *arguments], cwd=folder, env=environment(**env), stdout=log, stderr=log)
    f.callback(process.wait)
    f.callback(process.kill)


def environment(**env: str) -> dict[str, str]:
    """For a process in another folder, where a relative PYTHONPATH wouldn't find the package."""
    return os.environ | {"PYTHONPATH": str(ROOT / "src/clients/python")} | env


def django_connection(f: Fixture) -> Any:
    """Points Django's default database at that of the case."""
    if not settings.configured:
        lite = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        databases = {"default": {"ENGINE": "django.db.backends.postgresql"}, "lite": lite}
        settings.configure(DATABASES=databases, RQ_QUEUES={"default": {}})
        django.setup()
    django.db.connection.settings_dict.update(NAME=f.name, USER="postgres", HOST="127.0.0.1", PORT=f.postgres.port)
    f.callback(django.db.connection.close)
    return django.db.connection


def command_names() -> tuple[list[str], list[str]]:
    """All commands of the server: those that an emitter must take, and those that it must refuse."""
    rows = re.findall(r"(?m)^\| `([A-Z_.-]+)` \|(.*)", (ROOT / "docs/commands.md").read_text())
    taken = {name for name, rest in rows if "| write |" in rest} - {"EVALSHA"} | {"PUBLISH", "SPUBLISH"}
    relay = "".join(path.read_text() for path in (ROOT / "src/relay").glob("*.rs"))
    [forbidden] = re.findall(r'const FORBIDDEN: &str =\s*"([^"]*)"', relay)
    assert len(taken) > 100, f"docs/commands.md has only these writes: {taken}"
    return sorted(taken), sorted({name for name, _ in rows} - taken | set(re.findall(r"\w+", forbidden)))
