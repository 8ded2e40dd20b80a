"""The applications of benches/clients/drill.py, and what those in Python share."""

import json
import logging
import multiprocessing
import os
import sys
import time
from collections.abc import Callable

CONFIG = json.loads(os.environ["DRILL"])


def say(kind: str, text: str) -> None:
    """One write, since several processes share the pipe."""
    os.write(1, f"{kind} {' '.join(text.split()):.500}\n".encode())


class Errors(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING:
            say("error", record.getMessage())


def supervise(work: Callable[[], None]) -> None:
    """Start a worker again when it exits, as a service manager would."""
    while True:
        worker = multiprocessing.Process(target=work)
        worker.start()
        worker.join()
        say("error", "the worker has exited")
        time.sleep(0.5)


def run(work: Callable[[], None], enqueue: Callable[[str], object]) -> None:
    multiprocessing.Process(target=supervise, args=(work,)).start()
    for job in map(str.strip, sys.stdin):
        try:
            enqueue(job)
            say("sent", job)
        except Exception as error:  # noqa: BLE001, they are of several libraries
            say("error", f"{type(error).__name__}: {error}")
