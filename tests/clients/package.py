#!/usr/bin/env python3
"""The Debian package: what it installs, that it starts nothing, and that it leaves data and settings behind.

    QUORATE_BIN=target/debug/quorate python tests/clients/package.py

`cargo deb` makes the package if it is there. Otherwise this script does, from the same metadata in Cargo.toml. dpkg installs it below a temporary
directory, with an own database and own users, so this machine stays as it is. The program itself runs from there, and takes a backup
as its service would. Needs the package `redis`.
"""

import os
import pathlib
import re
import shutil
import socket
import string
import subprocess
import sys
import tempfile
import tomllib

from support.nodes import Nodes
from support.ports import free_port

ROOT = pathlib.Path(__file__).resolve().parents[2]
CARGO = tomllib.loads((ROOT / "Cargo.toml").read_text())
MANIFEST = CARGO["package"] | CARGO["workspace"]["package"]


def run(*command, **options):
    """The output of a command that must succeed."""
    ended = subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    assert ended.returncode == 0, f"{command} ended with {ended.returncode}:\n{ended.stdout}"
    return ended.stdout


def built_by_cargo(binary, folder):
    target = folder / "target"
    (target / "release").mkdir(parents=True)
    shutil.copy(binary, target / "release/quorate")
    package = folder / "cargo.deb"
    options = ["--no-build", "--no-strip", "--fast", "--profile", "release", "--output", package]
    run("cargo", "deb", *options, cwd=ROOT, env={**os.environ, "CARGO_TARGET_DIR": str(target)})
    return package


def built_by_hand(binary, folder):
    """The same files, scripts and settings as `cargo deb` takes."""
    metadata = MANIFEST["metadata"]["deb"]
    tree, settings = folder / "tree", []
    for source, target, mode in metadata["assets"]:
        is_built = source.startswith("target/release/")
        files = [binary] if is_built else sorted(ROOT.glob(source))
        assert files, f"{source}: there is no such file"
        for file in files:
            there = tree / target / (pathlib.Path(source).name if is_built else file.name)
            there.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, there)
            there.chmod(int(mode, 8))
            if target.startswith("etc/"):
                settings.append(f"/{target}{file.name}\n")
    control = tree / "DEBIAN"
    shutil.copytree(ROOT / metadata["maintainer-scripts"], control)
    (control / "conffiles").write_text("".join(settings))
    fields = {
        "Package": MANIFEST["name"],
        "Version": MANIFEST["version"],
        "Architecture": run("dpkg", "--print-architecture").strip(),
        "Maintainer": metadata["maintainer"],
        "Description": MANIFEST["description"],
    }
    (control / "control").write_text("".join(f"{name}: {value}\n" for name, value in fields.items()))
    package = folder / "plain.deb"
    run("dpkg-deb", "--root-owner-group", "-Znone", "--build", tree, package)
    return package


class System:
    """A directory with its own packages and users."""

    def __init__(self, folder):
        self.root = folder / "root"
        for path in ("etc", "var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/dpkg/triggers", "var/log"):
            (self.root / path).mkdir(parents=True)
        for path in ("var/lib/dpkg/status", "var/lib/dpkg/available", "etc/login.defs"):
            (self.root / path).touch()
        (self.root / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/sh\n")
        (self.root / "etc/group").write_text("root:x:0:\n")

    def dpkg(self, *options):
        """The scripts run outside of the directory, which has no shell, and get its name in DPKG_ROOT."""
        forced = "--force-script-chrootless,depends,confold"
        return run("dpkg", f"--root={self.root}", forced, f"--log={self.root}/var/log/dpkg.log", *options)

    def path(self, name):
        return self.root / name

    def is_there(self, name):
        return self.path(name).exists()


def take_backup(system: System, folder: pathlib.Path) -> pathlib.Path:
    """Runs the command of the backup service with the installed settings, and returns the backup's manifest."""
    assert system.is_there("usr/lib/systemd/system/quorate-backup.timer")
    assert system.path("etc/quorate/backup.env").stat().st_mode & 0o777 == 0o600, "it may hold keys"
    unit = system.path("usr/lib/systemd/system/quorate-backup.service").read_text()
    variables = {}
    for file in re.findall(r"(?m)^EnvironmentFile=-?/(.*)", unit):
        variables.update(re.findall(r"(?m)^(\w+)=(.*)", system.path(file).read_text()))
    assert f"\nReadWritePaths=-{variables['BACKUP_TO']}\n" in unit
    backups = system.path(variables["BACKUP_TO"][1:])
    assert backups.stat().st_uid == system.path("etc/quorate").stat().st_uid != 0 and backups.stat().st_mode & 0o777 == 0o700
    [line] = re.findall(r"(?m)^ExecStart=(.*)", unit)
    words = string.Template(line).substitute(variables).split()
    nodes = Nodes(folder)
    try:
        shutil.copy(nodes.config, system.path("etc/quorate/quorate.toml"))
        run(*(system.path(word[1:]) if word.startswith("/") else word for word in words), env=variables)
    finally:
        nodes.stop()
    [manifest] = backups.glob("*/manifest.json")
    return manifest


def run_proxy(system: System, folder: pathlib.Path) -> None:
    """Runs the command of the proxy's service, which needs no node to start."""
    unit = system.path("usr/lib/systemd/system/quorate-proxy.service").read_text()
    [file], [line] = (re.findall(rf"(?m)^{key}=/(.*)", unit) for key in ("EnvironmentFile", "ExecStart"))
    variables = dict(re.findall(r"(?m)^(\w+)=(.*)", system.path(file).read_text()))
    variables |= {"QUORATE_PROXY_LISTEN": str(folder / "redis.sock"), "NOTIFY_SOCKET": str(folder / "notify")}

    def command() -> list[str]:
        program, *words = string.Template(line).substitute(variables).split()
        return [str(system.path(program)), *words]

    assert subprocess.run(command(), env=variables, capture_output=True, check=False).returncode == 2, "it has no nodes yet"
    variables["PROXY_NODES"] = f"127.0.0.1:{free_port()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(variables["NOTIFY_SOCKET"])
        manager.settimeout(60)
        with subprocess.Popen(command(), env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as proxy:
            try:
                assert manager.recv(100) == b"READY=1" and (folder / "redis.sock").is_socket()
            finally:
                proxy.terminate()
    assert proxy.returncode == 0


def check_relay(system: System) -> None:
    """deploy/check.py runs its command."""
    unit = system.path("usr/lib/systemd/system/quorate-relay@.service").read_text()
    [file] = re.findall(r"(?m)^EnvironmentFile=/(.*)", unit.replace("%i", "quorate"))
    assert system.path(file).stat().st_mode & 0o777 == 0o600, "it may hold passwords"


def check(package, folder):
    system = System(folder)
    system.dpkg("--install", package)
    version = run(system.path("usr/bin/quorate"), "--version")
    assert version == f"quorate {MANIFEST['version']}\n", version
    for name in ("usr/lib/systemd/system/quorate.service", "usr/share/doc/quorate/docs/runbook.md"):
        assert system.is_there(name), name
    for name in ("README.md", "prometheus/alerts.yml", "grafana/dashboard.json"):
        assert system.is_there(f"usr/share/doc/quorate/deploy/{name}"), name
    users = system.path("etc/passwd").read_text()
    assert "\nquorate:" in users and "/var/lib/quorate:/usr/sbin/nologin\n" in users, users
    assert system.path("etc/quorate").stat().st_mode & 0o777 == 0o750
    # Nothing enables or configures the service.
    assert not system.is_there("etc/systemd") and not list(system.path("etc/quorate").glob("*.toml"))

    manifest = take_backup(system, folder)
    run_proxy(system, folder)
    check_relay(system)

    # What an operator and the node have written.
    settings = system.path("etc/quorate/quorate.env")
    settings.write_text("QUORATE_NODE=2\n")
    kept = [system.path("etc/quorate/quorate.toml"), system.path("var/lib/quorate/quorate-data/node-2/journal")]
    for file in kept:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("mine")

    system.dpkg("--install", package)
    assert settings.read_text() == "QUORATE_NODE=2\n", "an upgrade has changed the settings"
    assert system.path("etc/passwd").read_text() == users
    system.dpkg("--remove", "quorate")
    assert not system.is_there("usr/bin/quorate")
    assert settings.exists(), "settings stay until the package is purged"
    said = system.dpkg("--purge", "quorate")
    assert "the data is kept in /var/lib/quorate" in said, said
    assert not settings.exists()
    assert [file.read_text() for file in kept] == ["mine"] * 2
    assert manifest.exists(), "backups stay"


def main():
    if os.geteuid() != 0 or not shutil.which("dpkg"):
        assert "QUORATE_TEST_NO_SKIPS" not in os.environ, "this needs dpkg, and root to install packages"
        print("skipped: this needs dpkg, and root to install packages")
        return
    binary = os.environ.setdefault("QUORATE_BIN", str(ROOT / "target/debug/quorate"))
    by_cargo = subprocess.run(["cargo", "deb", "--version"], check=False, capture_output=True).returncode == 0
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        package = (built_by_cargo if by_cargo else built_by_hand)(binary, folder)
        check(package, folder)
    print(f"the package is installed, upgraded, removed and purged ({'cargo deb' if by_cargo else 'dpkg-deb'})")


if __name__ == "__main__":
    sys.exit(main())
