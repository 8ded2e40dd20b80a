#!/usr/bin/env python3
"""Uploads that crawl go on, and those to a server that has stopped end with an error. The real timeouts apply, so the cases run side by side.

    QUORATE_BIN=target/debug/quorate python tests/clients/slow_buckets.py

Needs the package `redis`.

It takes long: `bash tests/long` runs it.
"""

import concurrent.futures
import contextlib
import io
import threading

from support.backups import Cluster, keys_of
from support.cloud.messages import Reply, Request
from support.cloud.providers import AMAZON
from support.cloud.server import Cloud
from support.expect import equal

URL = "s3://bucket/slow"
PART_BYTES = 16 << 20
# Longer than a node waits for other clients to read (60 s), and than it keeps a copy that nobody asks for (300 s).
PART_SECONDS = 320
SECONDS_MAX = 500
ENDED = threading.Event()


def slow_upload(c: Cluster) -> None:
    cloud = Cloud(AMAZON)

    def read(stream: io.BufferedIOBase, length: int) -> bytes:
        if length != PART_BYTES or any(cloud.bucket.uploads.values()):
            return stream.read(length)
        # The kernel takes megabytes at once, so the client sees long silences, also after its last byte.
        pieces = []
        while len(pieces) < PART_SECONDS * 4 and not ENDED.wait(0.25):
            pieces.append(stream.read(length // (PART_SECONDS * 4)))
        return b"".join(pieces) + stream.read(length - sum(map(len, pieces)))

    cloud.read = read
    c.quorate("backup", URL, env=cloud.variables(), seconds=SECONDS_MAX)
    equal([request.query["partNumber"] for request in cloud.requests if "partNumber" in request.query], ["1", "2", "3", "4"])


def server_stops_reading(c: Cluster) -> None:
    cloud = Cloud(AMAZON)

    def read(stream: io.BufferedIOBase, length: int) -> bytes:
        if length == PART_BYTES:
            ENDED.wait()
        return stream.read(length)

    cloud.read = read
    c.quorate("backup", URL, env=cloud.variables(), code=1, says="no progress for 135 s, after 2 attempt(s)", seconds=SECONDS_MAX)
    equal((cloud.bucket.objects, cloud.bucket.uploads), ({}, {}))


def server_stops_answering(c: Cluster) -> None:
    cloud = Cloud(AMAZON)

    def serve(request: Request) -> Reply:
        if request.method == "GET" and request.key:
            ENDED.wait()
        return cloud.store(request)

    cloud.serve = serve
    c.quorate("backup", URL, env=cloud.variables(), code=1, says="no progress for 15 s", seconds=SECONDS_MAX)


def main() -> None:
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor() as pool:
        stack.callback(ENDED.set)
        # More than a part and all buffers, so that the node has to wait.
        cluster = Cluster(stack, keys_of(60))
        for test, outcome in [(test, pool.submit(test, cluster)) for test in (server_stops_answering, server_stops_reading, slow_upload)]:
            outcome.result()
            print("ok", test.__name__, flush=True)


if __name__ == "__main__":
    main()
