"""Measure for which share of a node's processor time each mutex is held and each task runs. A share of s limits a node to 1 / s cores.

    python3 -m benches.profiling.locks build /tmp/quorate-locks      # a release build of the tracked files, with a sampler in its mutexes
    python3 -m benches.profiling.locks run /tmp/quorate-locks [--threads 16] [--shards 32] [--clients 192] [--seconds 15]

Node 1 of three is sampled, and has all clients, or a third of them with `--spread`.
The samples follow processor time, so a thread that is preempted while it holds a lock doesn't count.
They cover the mutexes of Quorate and of tokio, but not read-write locks or atomics. A task counts as a mutex with the type of its future. Of
the mutexes with the same type, the table has the one that is held longest. Needs Linux.
"""

import argparse
import collections
import json
import math
import os
import pathlib
import re
import shutil
import subprocess

from benches import ROOT
from benches.harness.cluster import bench_at
from benches.harness.peers import KEYS, positive, print_head, print_row, servers, start_quorate
from benches.profiling.scaling import TITLES

PERCENT_MIN = 0.5
# Lines of lock_api's mutex.rs, and what is added behind them.
HOOKS = {
    "pub unsafe fn make_guard_unchecked(&self) -> MutexGuard<'_, R, T> {": "0, self as *const _ as *const () as usize",
    "Drop for MutexGuard<'a, R, T> {\n    #[inline]\n    fn drop(&mut self) {": "self.mutex as *const _ as *const () as usize, 0",
}
# The line of src/host/tasks.rs that starts a task, and one that puts the task into a mutex first.
SPAWN = "spawn_boxed(Box::pin(task))"
SPAWN_IN_MUTEX = "let task = parking_lot::Mutex::new(Box::pin(task)); spawn_boxed(Box::pin(poll_fn(move |cx| task.lock().as_mut().poll(cx))))"


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def replace(file: pathlib.Path, old: str, new: str) -> None:
    text = file.read_text()
    if old not in text:
        raise SystemExit(f"{file} no longer has {old!r}: adapt {__file__}")
    file.write_text(text.replace(old, new))


def add_sampler(source: pathlib.Path) -> None:
    for line, addresses in HOOKS.items():
        replace(source / "mutex.rs", line, f"{line} crate::held::note({addresses}, core::any::type_name::<T>());")
    (source / "lib.rs").write_text((source / "lib.rs").read_text() + "mod held;\n")
    shutil.copy(ROOT / "benches/locks/held.rs", source)


def build(binary: str) -> None:
    """Build in a copy of the project, in the folder BINARY.build, because the patch changes Cargo.lock."""
    metadata = json.loads(output("cargo", "metadata", "--format-version", "1", "--filter-platform", "host-tuple"))
    work = pathlib.Path(f"{binary}.build").resolve()
    project, patched = work / "project", work / "project/.cargo/lock_api"
    for name in output("git", "ls-files").splitlines():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, project / name)
    manifest = next(package["manifest_path"] for package in metadata["packages"] if package["name"] == "lock_api")
    shutil.copytree(pathlib.Path(manifest).parent, patched, dirs_exist_ok=True)
    add_sampler(patched / "src")
    replace(project / "src/host/tasks.rs", SPAWN, SPAWN_IN_MUTEX)
    command = ["cargo", "build", "--release", "-p", "quorate", "--features", "tokio/parking_lot", "--target-dir", str(work)]
    subprocess.run([*command, "--config", f'patch.crates-io.lock_api.path="{patched}"'], cwd=project, check=True)
    shutil.copy(work / "release/quorate", binary)


def shares(log: str) -> dict[str, float]:
    """Return the percentages by type."""
    samples = [line.split("\t")[1:] for line in log.splitlines() if line.startswith("held")]
    if not samples:
        raise SystemExit("the node has written no samples: use a binary from the subcommand `build`")
    by_type: dict[str, float] = {}
    for mutex, count in collections.Counter(mutex for sample in samples for mutex in sample).most_common():
        name = re.sub(r"(\w+::)+(\w+::)", r"\2", mutex.partition(" ")[2].replace("core::pin::Pin<alloc::boxed::Box<", "task <"))
        by_type.setdefault(name, 100 * count / len(samples))
    return by_type


def run(args: argparse.Namespace) -> None:
    def edit(text: str) -> str:
        # As many as `quorate init` chooses.
        text = text.replace("[cluster]\n", f"[cluster]\ncoordinators = {3 * math.ceil(args.threads / 8)}\n")
        return text.replace("threads = 1\n", f"threads = {args.threads}\n", 1)

    os.environ["SAMPLE_LOCKS"] = "1"
    columns = []
    with servers() as stack:
        target = start_quorate(stack, args.binary, args.shards, 1, clients=args.clients, is_spread=args.spread, edit=edit)
        assert target.cluster
        with (target.cluster.dir / "1.log").open() as log:
            for test, depth in [*((test, 1) for test in TITLES), ("set", 16)]:
                log.read()
                bench_at(args.binary, target.ports, [test], args.clients, KEYS, args.seconds, "-P", str(depth))
                columns.append(shares(log.read()))
    rows = {name: [column.get(name, 0) for column in columns] for names in columns for name in names}
    print_head("% of node 1's processor time", *TITLES.values(), "pipelines of 16 `SET`s")
    for name, row in sorted(rows.items(), key=lambda item: -max(item[1])):
        if max(row) >= PERCENT_MIN:
            print_row(f"`{name}`", *(f"{share:.1f}" for share in row))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("step", choices=["build", "run"])
    parser.add_argument("binary")
    for name, default in {"threads": 16, "shards": 32, "clients": 192, "seconds": 15}.items():
        parser.add_argument(f"--{name}", type=positive, default=default)
    parser.add_argument("--spread", action="store_true")
    args = parser.parse_args()
    if args.step == "build":
        build(args.binary)
    elif shutil.which(args.binary):
        run(args)
    else:
        parser.error(f"{args.binary} is no program that can be run; the subcommand `build` builds it")


if __name__ == "__main__":
    main()
