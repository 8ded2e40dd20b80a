#!/usr/bin/env python3
"""Unmodified go-redis, asynq, Jedis, Lettuce and Redisson: at one address, by Sentinel and at the cluster port.

    QUORATE_BIN=target/debug/quorate python tests/clients/go_and_java.py

Lints, builds and runs the programs in libraries/. Needs the package `redis`, Go, a JDK and Maven. The last line is "N passed, M failed".
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

from cluster_port import cluster_ports, with_cluster_ports
from support.nodes import ROOT, Nodes

RUN_SECONDS = 120
# Short runs don't repay the optimising compiler.
QUICK_JVM = "-XX:TieredStopAtLevel=1"


def build_go(folder: pathlib.Path) -> list[str]:
    """Returns the command that runs the program."""
    changes = subprocess.run(["gofmt", "-l", "."], cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout
    assert not changes, f"run gofmt on these files in tests/clients/libraries/go: {changes}"
    subprocess.run(["go", "build", "-ldflags=-s -w", "."], cwd=folder, check=True)
    subprocess.run(["go", "vet", "."], cwd=folder, check=True)
    return [str(folder / "libraries")]


def build_java(folder: pathlib.Path) -> list[str]:
    """Returns the command that runs the program."""
    env = dict(os.environ, MAVEN_OPTS=f"{os.environ.get('MAVEN_OPTS', '')} {QUICK_JVM}")
    subprocess.run(["mvn", "-B", "-q", "dependency:copy-dependencies", "-DoutputDirectory=lib"], cwd=folder, env=env, check=True)
    subprocess.run(["javac", f"-J{QUICK_JVM}", "-Xlint:all", "-Werror", "-cp", "lib/*", "Libraries.java"], cwd=folder, check=True)
    return ["java", QUICK_JVM, "-cp", f"{folder}:{folder}/lib/*", "Libraries"]


def main() -> int:
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        shutil.copytree(ROOT / "tests/clients/libraries", folder, dirs_exist_ok=True)
        programs = [build_go(folder / "go"), build_java(folder / "java")]
        nodes = Nodes(folder, with_cluster_ports)
        try:
            addresses = [",".join(f"127.0.0.1:{port}" for port in ports) for ports in (nodes.ports, cluster_ports(nodes))]
            failed = sum(subprocess.run(program + addresses, check=False, timeout=RUN_SECONDS).returncode != 0 for program in programs)
        finally:
            nodes.stop()
    print(f"{len(programs) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
