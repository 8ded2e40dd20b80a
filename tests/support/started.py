"""Starts the other servers (Redis, memcached) whose replies are recorded."""

import subprocess
import threading

TIMEOUT_SECONDS = 20


def started(command, says):
    """Starts a server and waits until its output contains `says`. Later output is dropped, since a full pipe would block the server."""
    server = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
    timer = threading.Timer(TIMEOUT_SECONDS, server.kill)
    timer.start()
    ready = any(says in line for line in server.stdout)
    timer.cancel()
    if not ready:
        raise RuntimeError(f"{command[0]} has exited with {server.wait()} without saying {says!r}")
    threading.Thread(target=drop, args=(server.stdout,), daemon=True).start()
    return server


def drop(lines):
    for _ in lines:
        pass
