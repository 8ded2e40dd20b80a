#!/usr/bin/env python3
"""Backups in real S3 servers, one of which is also killed halfway, and in archives.

    QUORATE_BIN=target/debug/quorate python tests/clients/buckets.py

Needs rclone, MinIO and the package `redis`.

It takes long: `bash tests/long` runs it.
"""

import contextlib
import json
import pathlib
import shutil
import tarfile

from support.backups import Cluster, keys_of
from support.expect import equal
from support.s3 import KEY, SECRET, Minio, Relay, Server

# One shard needs a multipart upload, and the others don't.
DATA = keys_of(20)
BYTES = sum(map(len, DATA.values()))
PREFIX = "some/night ly"
URL = f"s3://bucket/{PREFIX}"


class Setup(Cluster):
    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__(stack, DATA)
        self.bucket = self.dir / "s3/bucket"
        self.bucket.mkdir(parents=True)
        self.server = self.serve()
        self.relay = Relay(self.server.port)

    def serve(self, *options: str) -> Server:
        server = Server(self.bucket.parent, *options)
        self.stack.callback(server.kill)
        return server

    def run(self, *words: str, code: int = 0, says: str = "", stdin: bytes = b"", **variables: str) -> bytes:
        env = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.relay.port}"}
        output = self.quorate(*words, env=env | variables, code=code, says=says, stdin=stdin)
        assert self.relay.action is None, f"{words} has ended before its fault"
        return output

    def backups(self) -> list[pathlib.Path]:
        return sorted(manifest.parent for manifest in (self.bucket / PREFIX).glob("*/manifest.json"))


def files(folder: pathlib.Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


def wrong_arguments(s: Setup) -> None:
    for command in "backup", "backup verify", "restore", "export", "backup replay out --archive":
        s.run(*command.split(), f"ftp://ann:{SECRET}@127.0.0.1:{s.relay.port}/x", code=2, says="not supported")
    s.run("export", URL, code=2, says="not supported")
    s.run("backup", URL, code=2, says="AWS_ACCESS_KEY_ID", AWS_SECRET_ACCESS_KEY="wrong")
    s.run("backup", "s3://missing/x", code=2, says="NoSuchBucket")
    s.run("restore", URL, code=2, says="there is no backup")
    equal(list(s.dir.glob("*:")), [])


def interrupted_backup(s: Setup) -> None:
    s.relay.after(BYTES // 2, lambda: s.tool.terminate())
    s.run("backup", URL, code=1, says="interrupted")
    assert any(b"uploadId=" in request for request in s.relay.deletes), "the upload was not aborted"
    equal(files(s.bucket), [])


def broken_connections(s: Setup) -> None:
    s.relay.after(BYTES // 2, lambda: None)
    assert s.run("backup", URL).decode().startswith(URL)
    s.client.flushall()
    # A restore reads everything once before it writes.
    s.relay.after(BYTES * 3 // 2, s.server.restart)
    s.run("restore", URL)
    s.check_data()


def killed_during_backup(s: Setup) -> None:
    [before] = s.backups()
    s.relay.after(BYTES // 2, s.server.kill)
    s.run("backup", URL, "--keep", "1", code=1, says="run the command again", AWS_MAX_ATTEMPTS="2")
    s.server.start()
    equal(s.backups(), [before])
    assert before.name in s.run("backup", "verify", URL).decode()


def killed_during_restore(s: Setup) -> None:
    s.client.flushall()
    s.relay.after(BYTES * 3 // 2, s.server.kill)
    s.run("restore", URL, code=1, says="run the command again", AWS_MAX_ATTEMPTS="2")
    assert 0 < s.client.dbsize() < len(DATA)
    s.server.start()
    s.run("restore", URL)
    s.check_data()


def archives(s: Setup) -> None:
    archive = s.run("backup", "-", TMPDIR=str(s.dir))
    (s.bucket / "one.tar").write_bytes(archive)
    # Release 0.1.0 wrote this kind of headers.
    with tarfile.open(s.dir / "ustar.tar", "w", format=tarfile.USTAR_FORMAT) as ustar:
        ustar.add(s.backups()[0], s.backups()[0].name)
    s.server.restart()
    for source, stdin in ("ustar.tar", b""), ("s3://bucket/one.tar", b""), ("-", archive):
        s.client.flushall()
        for command in ["backup", "verify"], ["restore"]:
            s.run(*command, source, stdin=stdin, TMPDIR=str(s.dir if stdin else s.dir / "missing"))
        s.check_data()
    half = len(archive) // 2
    damaged = archive[:half] + bytes([archive[half] ^ 1]) + archive[half + 1 :]
    for stdin, code, says in (archive[:half], 2, "cut off"), (damaged, 1, "checksum"), (b"age-encryption", 2, "encrypted"):
        for command in ["backup", "verify"], ["restore", "--replace"]:
            s.run(*command, "-", stdin=stdin, code=code, says=says, TMPDIR=str(s.dir))
    s.check_data()


def keep(s: Setup) -> None:
    [first] = s.backups()
    old, foreign, abandoned, unclaimed = (shutil.copytree(first, first.with_name(f"2020-01-0{day}T00-00-00Z")) for day in range(1, 5))
    renamed = shutil.copytree(first, first.with_name("before-upgrade"))
    (old / "notes.txt").write_text("mine")
    (foreign / "manifest.json").write_text(json.dumps(json.loads((first / "manifest.json").read_text()) | {"cluster": "other"}))
    for path in abandoned / "manifest.json", unclaimed / "manifest.json", *unclaimed.glob(".claim-*"):
        path.unlink()
    # They push the backups to the second page of a listing.
    for number in range(1100):
        (first.parent / f"0-{number}").mkdir()
        (first.parent / f"0-{number}/mine").touch()
    # Among these is what `killed_during_backup` has left, which is newer than `first`.
    others = {folder: files(folder) for folder in first.parent.iterdir() if folder not in (old, abandoned)}
    s.server.restart()
    s.run("backup", URL, "--keep", "2")
    equal((files(old), files(abandoned)), (["notes.txt"], []))
    equal([folder for folder, before in others.items() if files(folder) != before], [])
    [new] = set(s.backups()) - {foreign, first, renamed}
    assert new.name in s.run("backup", "verify", URL).decode()


def private_ca(s: Setup) -> None:
    s.run("init", "--tls")
    s.run("certificate", "s3", "--hosts", "127.0.0.1")
    server = s.serve("--cert", str(s.dir / "tls/s3.pem"), "--key", str(s.dir / "tls/s3.key"))
    endpoint = f"https://127.0.0.1:{server.port}"
    s.run("backup", "s3://bucket", code=2, says="AWS_CA_BUNDLE", AWS_ENDPOINT_URL_S3=endpoint)
    for command in ["backup"], ["backup", "verify"]:
        s.run(*command, "s3://bucket", AWS_ENDPOINT_URL_S3=endpoint, AWS_CA_BUNDLE="tls/authority.pem")


def minio(s: Setup) -> None:
    server = Minio(s.dir / "minio")
    s.stack.callback(server.kill)
    endpoint = f"http://127.0.0.1:{server.port}"
    for _ in range(2):
        newest = s.run("backup", URL, "--keep", "1", AWS_ENDPOINT_URL=endpoint).decode().split(": ")[0]
    equal([f"{URL}/{folder.name}" for folder in (server.root / "bucket" / PREFIX).iterdir()], [newest])
    s.client.flushall()
    s.run("restore", URL, AWS_ENDPOINT_URL=endpoint)
    s.check_data()
    s.run("restore", URL, code=2, says="SignatureDoesNotMatch", AWS_ENDPOINT_URL=endpoint, AWS_SECRET_ACCESS_KEY="wrong")


def main() -> None:
    with contextlib.ExitStack() as stack:
        setup = Setup(stack)
        for test in wrong_arguments, interrupted_backup, broken_connections, killed_during_backup, killed_during_restore, archives, keep, private_ca, minio:
            test(setup)
            print("ok", test.__name__, flush=True)


if __name__ == "__main__":
    main()
