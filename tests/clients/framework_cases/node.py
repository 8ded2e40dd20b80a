"""The package for Node.js. The cases themselves are in the *.test.mjs files of this folder."""

import json
import pathlib
import shutil
import subprocess

from framework_cases.common import command_names, dead_port
from relay_cases.fixture import Fixture
from support.nodes import ROOT
from support.npm import install
from support.wait import TIMEOUT_SECONDS

PACKAGE = ROOT / "src/clients/node"


def new_project(folder: pathlib.Path) -> tuple[str, dict[str, str]]:
    """Installs the libraries, and builds the package among them. Returns the path of `node` and its environment."""
    folder.mkdir()
    tools = json.loads((PACKAGE / "package.json").read_text())["devDependencies"]
    compiler = [f"{name}@{tools[name]}" for name in ("typescript", "@types/node")]
    node, env = install(folder, "--prefix=.", "ioredis@6", "bullmq5@npm:bullmq@5", "bullmq6@npm:bullmq@6", "pg@8", "postgres@4", *compiler)
    shutil.copytree(PACKAGE, folder / "node_modules/quorate-ioredis", ignore=shutil.ignore_patterns("dist", "node_modules"))
    tsc = [node, "node_modules/typescript/bin/tsc", "--project", "node_modules/quorate-ioredis"]
    subprocess.run(tsc, cwd=folder, env=env, check=True, timeout=TIMEOUT_SECONDS)
    for script in pathlib.Path(__file__).parent.glob("*.mjs"):
        shutil.copy(script, folder)
    return node, env


def test_node_emits_commands_and_bullmq_jobs(f: Fixture) -> None:
    folder = f.folder / f.name
    node, env = new_project(folder)
    f.start()
    taken, refused = command_names()
    setup = {"url": f.url, "port": f.nodes.ports[0], "deadPort": dead_port(f), "taken": taken, "refused": refused}
    for script in ("emitter.test.mjs", "bullmq.test.mjs"):
        command = [node, "--test-reporter=spec", script, json.dumps(setup)]
        subprocess.run(command, cwd=folder, env=env, check=True, timeout=TIMEOUT_SECONDS)
    assert not f.dead_letters(), f.dead_letters()
