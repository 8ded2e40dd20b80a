"""Installs npm packages, for the scripts in tests/clients that test node.js libraries."""

import os
import shutil
import subprocess

TIMEOUT_SECONDS = 300
# npm would wait five minutes for a stalled request before it tries again, and would ask the registry even for what it has cached.
FETCHING = ["--prefer-offline", "--fetch-timeout=30000", "--fetch-retries=5", "--fetch-retry-mintimeout=1000", "--fetch-retry-factor=2"]


def install(folder, *packages):
    """Installs packages into a folder. Returns the path of `node` and its environment."""
    npm, node = shutil.which("npm"), shutil.which("node")
    env = dict(os.environ)
    command = [npm, "install", "--no-audit", "--no-fund", "--ignore-scripts", "--loglevel=error", *FETCHING, *packages]
    subprocess.run(command, cwd=folder, env=env, check=True, timeout=TIMEOUT_SECONDS)
    return node, env
