"""Installs the packages of src/clients with their drivers, and the programs of benches/drill."""

import argparse
import contextlib
import functools
import hashlib
import pathlib
import shlex
import shutil
import subprocess
import sys
import tempfile

from benches import ROOT
from support.drivers import DRIVERS, build

LIBRARIES: dict[str, str] = {library: language for language, programs in DRIVERS.items() for library in programs if library != "proxy"}
WRITERS = [*LIBRARIES, "Lettuce", "node-redis"]  # those that have a driver
PROGRAMS = ROOT / "benches/drill"
PIP = ("venv/bin/pip", "install", "--quiet", "--disable-pip-version-check")
NPM = ("npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--loglevel=error")


def add_cache_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--cache", metavar="FOLDER", help="keeps installations between runs; a package is built again when its sources change")


def once(folder: pathlib.Path, *command: str) -> None:
    """Run a command, unless it has succeeded in this folder before."""
    stamp = folder / f".done-{hashlib.sha256(repr(command).encode()).hexdigest()[:16]}"
    if not stamp.exists():
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(command, cwd=folder, check=True, stdout=sys.stderr)
        stamp.touch()


def launcher(path: pathlib.Path, *command: str) -> pathlib.Path:
    path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    path.chmod(0o755)
    return path


@functools.cache
def digest_of_sources(language: str) -> str:
    paths = sorted(path for part in ("src/clients", "tests/clients/drivers") for path in (ROOT / part / language).rglob("*"))
    return hashlib.sha256(b"".join(path.read_bytes() for path in paths if path.is_file() and path.suffix not in (".md", ".pyc"))).hexdigest()[:16]


class Installed:
    def __init__(self, stack: contextlib.ExitStack, cache: str | None) -> None:
        self.folder = pathlib.Path(cache or stack.enter_context(tempfile.TemporaryDirectory())).resolve()

    def package(self, language: str) -> pathlib.Path:
        home = self.folder / f"{language}-{digest_of_sources(language)}"
        if not (home / ".built").exists():
            print(f"building the package for {language}", file=sys.stderr)
            if home.exists():
                shutil.rmtree(home)
            build(language, home)
            (home / ".built").touch()
        return home

    def java(self, *arguments: str) -> list[str]:
        """Return the command of a Java program of benches/drill."""
        sources = sorted(PROGRAMS.glob("*.java"))
        digest = hashlib.sha256(b"".join(path.read_bytes() for path in [PROGRAMS / "pom.xml", *sources])).hexdigest()[:16]
        home = self.folder / f"drill-java-{digest}"
        once(home, "cp", str(PROGRAMS / "pom.xml"), ".")
        once(home, "mvn", "-B", "-q", "dependency:copy-dependencies", "-DoutputDirectory=lib")
        once(home, "javac", "-Xlint:all,-classfile,-path", "-Werror", "-cp", "lib/*", "-d", "classes", *map(str, sources))
        return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{home}/classes:{home}/lib/*", *arguments]

    def driver(self, library: str) -> pathlib.Path:
        if library == "Lettuce":
            command = self.java("LettuceWriter")
            return launcher(self.folder / "lettuce", *command)
        if library == "node-redis":
            home = self.folder / "node-redis"
            once(home, *NPM, "--prefix", ".", "redis@6")
            return launcher(home / "driver", "node", str(shutil.copy(PROGRAMS / "node_redis_writer.mjs", home)))
        language = LIBRARIES[library]
        return self.package(language) / str(DRIVERS[language][library])

    def framework(self, name: str) -> list[str]:
        """Return the command of a framework's program."""
        if name == "Sidekiq":
            if not shutil.which("sidekiq"):
                sys.exit("sidekiq is not on the PATH: install that gem or Debian's ruby-sidekiq, or choose other --applications")
            return ["sidekiq", "--concurrency", "10", "--environment", "production", "--require", str(PROGRAMS / "sidekiq_jobs.rb")]
        if name.startswith("Redisson "):
            return self.java("RedissonJobs", name.split()[1])
        if name == "Celery":
            home = self.folder / "celery"
            once(home, sys.executable, "-m", "venv", "venv")
            once(home, *PIP, "celery[redis]>=5,<6")
            return [str(home / "venv/bin/python"), "-m", "benches.drill.celery_jobs"]
        if name == "RQ":
            home = self.package("python")
            once(home, *PIP, "rq>=3,<4")
            return [str(home / "venv/bin/python"), "-m", "benches.drill.rq_jobs"]
        if name == "BullMQ":
            home = self.package("node") / "application"
            once(home, *NPM, "bullmq@6")
            return ["node", str(shutil.copy(PROGRAMS / "bullmq_jobs.mjs", home))]
        home = self.package("go") / "application"
        once(home, "go", "get", "github.com/hibiken/asynq@v0.26")
        subprocess.run(["go", "build", "-o", "asynq_jobs", shutil.copy(PROGRAMS / "asynq_jobs.go", home)], cwd=home, check=True)
        return [str(home / "asynq_jobs")]
