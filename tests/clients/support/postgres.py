"""A PostgreSQL server on a free port, with its data in a temporary directory. Needs Debian's `postgresql`, or `initdb` on the PATH."""

import os
import pathlib
import pwd
import shutil
import signal
import stat
import subprocess
import tempfile
from typing import Any

import psycopg

from support.ports import free_port
from support.wait import TIMEOUT_SECONDS, wait_until

Connection = psycopg.Connection[tuple[Any, ...]]


def program(name: str) -> pathlib.Path:
    if initdb := shutil.which("initdb"):
        return pathlib.Path(initdb).resolve().with_name(name)
    found = [path.with_name(name) for path in pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    if not found:
        raise FileNotFoundError("PostgreSQL is missing: install Debian's package `postgresql`, or put `initdb` on the PATH")
    return max(found, key=lambda path: float(path.parts[-3]))


def public_temporary_folder() -> pathlib.Path:
    """The temporary directory, or /tmp if other users can't enter it."""
    folder = pathlib.Path(tempfile.gettempdir()).resolve()
    return folder if all(path.stat().st_mode & stat.S_IXOTH for path in (folder, *folder.parents)) else pathlib.Path("/tmp")


class Postgres:
    """Trusts all users on loopback. Doesn't sync unless `settings` say so, which loses nothing when only the server crashes."""

    def __init__(self, primary: Postgres | None = None, **settings: str) -> None:
        """With `primary`, this is a standby of that server."""
        self.owner: dict[str, Any] = {}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            self.owner = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="quorate-pg.", dir=public_temporary_folder() if self.owner else None))
        self.data = self.folder / "data"
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None
        defaults = {"wal_level": "logical", "fsync": "off", "dynamic_shared_memory_type": "mmap"}
        place = {"listen_addresses": "127.0.0.1", "port": str(self.port), "unix_socket_directories": str(self.folder)}
        self.settings = defaults | place | settings
        try:
            self.hand_over(self.folder)
            if primary:
                self.run(program("pg_basebackup"), "--no-sync", "--checkpoint=fast", "-R", "-d", primary.url(), "-D", self.data)
            else:
                self.initialize(self.data)
            self.start()
        except BaseException:
            self.close()
            raise

    def initialize(self, data: pathlib.Path) -> None:
        self.run(program("initdb"), "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", data)

    def hand_over(self, path: pathlib.Path) -> None:
        if self.owner:
            os.chown(path, self.owner["user"], self.owner["group"])

    def run(self, *command: str | pathlib.Path) -> None:
        """Runs a program as the server's user, in its folder."""
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS, **self.owner)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"

    def start(self, **settings: str) -> None:
        """Returns when the server takes connections. The settings last until it stops."""
        options = [f"--{name}={value}" for name, value in (self.settings | settings).items()]
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen([program("postgres"), "-D", self.data, *options], cwd=self.folder, stdout=log, stderr=log, **self.owner)
        wait_until("PostgreSQL takes connections", self.is_ready)

    def is_ready(self) -> bool:
        assert self.process and self.process.poll() is None, f"PostgreSQL has exited: {self.said()}"
        try:
            self.connect().close()
        except psycopg.OperationalError:
            return False
        return True

    def said(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def url(self, database: str = "postgres", user: str = "postgres") -> str:
        return f"postgres://{user}@127.0.0.1:{self.port}/{database}"

    def connect(self, database: str = "postgres", user: str = "postgres") -> Connection:
        return psycopg.connect(self.url(database, user), autocommit=True, options=f"-c statement_timeout={TIMEOUT_SECONDS}s")

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """By default a fast shutdown, which waits until replication clients have confirmed all WAL."""
        if self.process:
            self.process.send_signal(how)
            self.process.wait(TIMEOUT_SECONDS)
            self.process = None

    def crash(self) -> None:
        """All processes exit at once, without saving pages or slots. Unlike SIGKILL, this leaves no orphans or shared memory behind."""
        self.stop(signal.SIGQUIT)

    def promote(self) -> None:
        with self.connect() as admin:
            assert admin.execute("SELECT pg_promote()").fetchone() == (True,)

    def close(self) -> None:
        self.crash()
        shutil.rmtree(self.folder)
