"""Connects with psql and with the relay in the same way, and compares what happens."""

import contextlib
import os
import pathlib
import subprocess
import tempfile
import uuid
from typing import Self

from relay_cases.fixture import Fixture
from support.postgres import program
from support.wait import TIMEOUT_SECONDS

TLS, PLAIN, REFUSED = "with TLS", "without TLS", "refused"
Files = dict[str, str | pathlib.Path]


class Comparison(contextlib.AbstractContextManager["Comparison"]):
    """Lets the server admit only `postgres` and the users of these lines of pg_hba.conf. Reports all differences when it ends."""

    def __init__(self, t: Fixture, *lines: str) -> None:
        self.t = t
        self.hba = t.postgres.folder / f"{t.name}.conf"
        self.hba.write_text("\n".join(["host all postgres 127.0.0.1/32 trust", *lines]))
        t.postgres.hand_over(self.hba)
        self.version = t.db.info.server_version // 10000
        self.differences: list[str] = []
        self.settings: dict[str, str] = {}

    def __enter__(self) -> Self:
        self.t.run("install")
        self.serve()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            assert not self.differences, "\n".join(self.differences)
            self.t.restart_postgres()

    def serve(self, **settings: str) -> None:
        self.settings = settings
        self.t.restart_postgres(hba_file=str(self.hba), log_connections="on", **settings)

    def agree(self, text: str, outcome: str, psql: str = "", since: int = 0, says: str = "", home: Files | None = None, **env: str) -> None:
        """`text` is a URL, or adds to keywords that lead to the server. `outcome` is TLS, PLAIN, or a part of the relay's refusal.

        `psql` is psql's outcome where it is meant to differ, and `since` the first version of psql that knows the parameters. `home` has
        the files in HOME, by their text or their source.
        """
        t = self.t
        whole = text if "://" in text else f"host=localhost port={t.postgres.port} dbname={t.name} user=postgres {text}"
        expected = outcome if outcome in (TLS, PLAIN) else REFUSED
        row = f"{pathlib.Path(self.settings.get('ssl_cert_file', 'no TLS')).name}: {text} {env or ''} {list(home or [])}"
        with tempfile.TemporaryDirectory() as folder:
            for name, content in (home or {}).items():
                file = pathlib.Path(folder, name)
                file.parent.mkdir(exist_ok=True)
                file.write_bytes(content.encode() if isinstance(content, str) else content.read_bytes())
                file.chmod(0o644 if name.startswith("public") else 0o600)
            if self.version >= since:
                found, said = self.connect([str(program("psql")), "-Xw", "-c", "SELECT", whole], folder, env)
                if found != (psql or expected):
                    self.differences.append(f"psql, {row}: {found}, not {psql or expected}: {said}")
            install = [os.environ["QUORATE_BIN"], "relay", "install", whole, "--name", t.name, *t.cluster_flags]
            found, said = self.connect(install, folder, env)
        if found != expected or (outcome if found == REFUSED else says) not in said or "sesame" in said:
            self.differences.append(f"relay, {row}: {found}, not {outcome} {says}: {said}")

    def connect(self, command: list[str], home: str, env: dict[str, str]) -> tuple[str, str]:
        """Runs a client in its HOME. Returns how the server has logged its last connection, and its output."""
        name = uuid.uuid4().hex
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("PG")}
        command = [os.path.abspath(command[0]), *command[1:]]
        env = inherited | {"HOME": home, "PGAPPNAME": name} | env
        done = subprocess.run(command, env=env, cwd=home, input=b"", capture_output=True, check=False, timeout=TIMEOUT_SECONDS)
        said = (done.stdout + done.stderr).decode(errors="replace").strip()
        if done.returncode:
            return REFUSED if done.returncode in (1, 2) else f"exit code {done.returncode}", said
        logins = [line for line in self.t.postgres.said().splitlines() if "connection authorized" in line and name in line]
        return "elsewhere" if not logins else TLS if "SSL enabled" in logins[-1] else PLAIN, said
