"""Builds the program and the packages of the previous release from the repository's history.

    python3 tests/clients/support/previous_release.py

The results are kept in target/previous-release, so only the first call takes minutes. If QUORATE_TEST_PREVIOUS_BIN names that release's program,
only the packages are built. Needs Rust, Node.js, Go, and a JDK with Maven.
"""

import io
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile

COMMIT = "39d075c5"
ROOT = pathlib.Path(__file__).resolve().parents[3]
KEPT = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "previous-release" / COMMIT


def run(folder, *command, **variables):
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}"


def built(name, build):
    """The folder that `build(source, folder)` has filled from the release's source, now or in an earlier run."""
    if not (KEPT / name).exists():
        print(f"building {name} of {COMMIT}", flush=True)
        archive = subprocess.run(["git", "archive", COMMIT], cwd=ROOT, capture_output=True, check=False)
        assert archive.returncode == 0, f"this test needs the commit {COMMIT}, so run `git fetch --unshallow`: {archive.stderr!r}"
        KEPT.mkdir(parents=True, exist_ok=True)
        # The source is unpacked outside the repository, whose settings for Cargo would apply to it.
        with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory(dir=KEPT) as unfinished:
            with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
                files.extractall(source)
            folder = pathlib.Path(unfinished, name)
            folder.mkdir()
            build(pathlib.Path(source), folder)
            folder.rename(KEPT / name)
    return KEPT / name


def build_program(source, folder):
    command = ["cargo", "build", "--locked", "--bin", "quorate", "--target-dir", "target"]
    run(source, *command, CARGO_PROFILE_DEV_OPT_LEVEL="0", CARGO_INCREMENTAL="0")
    shutil.copy(source / "target/debug/quorate", folder)


def build_python(source, folder):
    shutil.copytree(source / "src/clients/python/quorate", folder / "quorate")
    shutil.copytree(source / "tests/clients/drivers/python", folder, dirs_exist_ok=True)


def build_node(source, folder):
    package = source / "src/clients/node"
    install = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"]
    run(package, *install)
    run(package, "npm", "pack")
    (folder / "package.json").write_text("{}")
    run(folder, *install, *package.glob("quorate-ioredis-*.tgz"))
    (folder / "src").mkdir()
    shutil.copy(source / "tests/clients/drivers/node/driver.mts", folder / "src")
    shutil.copy(package / "tsconfig.json", folder)
    run(folder, package / "node_modules/.bin/tsc", "--project", ".", "--typeRoots", package / "node_modules/@types")


def build_go(source, folder):
    # As a part of the package's module, the driver gets the versions of its go.sum.
    shutil.copytree(source / "tests/clients/drivers/go", source / "src/clients/go/driver")
    run(source / "src/clients/go", "go", "build", "-o", folder / "driver", "./driver")


def build_java(source, folder):
    package = source / "src/clients/java"
    run(package, "mvn", "-B", "-q", "dependency:copy-dependencies", f"-DoutputDirectory={folder / 'lib'}")
    sources = [*package.glob("src/main/java/**/*.java"), source / "tests/clients/drivers/java/Driver.java"]
    run(folder, "javac", "-cp", "lib/*", "-d", "classes", *sources)


def program():
    if named := os.environ.get("QUORATE_TEST_PREVIOUS_BIN"):
        return pathlib.Path(named).resolve(strict=True)
    return built("program", build_program) / "quorate"


def python_package():
    """The folder from which `quorate` can be imported."""
    return built("python", build_python)


def driver_commands():
    """The command of the release's own driver for each library. support/drivers.py describes drivers."""
    java = built("java", build_java)
    return {
        "redis-py-asyncio": [sys.executable, python_package() / "with_asyncio.py"],
        "ioredis": ["node", built("node", build_node) / "dist/driver.mjs"],
        "go-redis": [built("go", build_go) / "driver"],
        "Jedis": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{java}/classes:{java}/lib/*", "Driver"],
    }


def drivers(folder):
    """Writes a program for each driver into a folder, and returns their paths by library."""
    programs = {}
    for library, command in driver_commands().items():
        programs[library] = folder / f"driver-{library}"
        programs[library].write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
        programs[library].chmod(0o755)
    return programs


if __name__ == "__main__":
    program()
    driver_commands()
