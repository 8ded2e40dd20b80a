#!/usr/bin/env python3
"""What can be checked of the Docker image without Docker: the files that its build gets have all targets that Cargo.toml declares.

    python tests/clients/image.py

Cargo refuses to build anything while the file of one declared test, bench or example is missing.
"""

import json
import pathlib
import shutil
import subprocess
import tempfile
import tomllib

ROOT = pathlib.Path(__file__).resolve().parents[2]


def copy_context(folder):
    """Copies what the ignore file lets through. It ignores everything, and then names exceptions."""
    lines = (ROOT / "deploy/docker/Dockerfile.dockerignore").read_text().splitlines()
    everything, *exceptions = [line for line in lines if line and not line.startswith("#")]
    assert everything == "*" and all(line.startswith("!") for line in exceptions), lines
    for exception in exceptions:
        found = sorted(ROOT.glob(exception[1:]))
        assert found, f"{exception}: there is no such file"
        for source in found:
            target = folder / source.relative_to(ROOT)
            target.parent.mkdir(parents=True, exist_ok=True)
            (shutil.copytree if source.is_dir() else shutil.copy)(source, target)


def main():
    manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
    declared = {(kind, target["name"]) for kind in ("bin", "test", "bench", "example") for target in manifest.get(kind, [])}
    with tempfile.TemporaryDirectory() as folder:
        copy_context(pathlib.Path(folder))
        command = ["cargo", "metadata", "--no-deps", "--offline", "--format-version", "1"]
        packages = json.loads(subprocess.run(command, cwd=folder, check=True, stdout=subprocess.PIPE).stdout)["packages"]
        [package] = [package for package in packages if package["name"] == "quorate"]
        there = {(target["kind"][0], target["name"]) for target in package["targets"] if pathlib.Path(target["src_path"]).exists()}
    assert declared <= there, f"the image's build lacks {sorted(declared - there)}"
    print(f"the image's build has all {len(declared)} targets")


main()
