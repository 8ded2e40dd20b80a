"""The part of drill.py by Celery. It acknowledges a job after running it."""

import logging
import sys
import traceback
import warnings

from celery import Celery, signals
from celery.exceptions import SecurityWarning

from benches.drill import CONFIG, Errors, run, say

SCHEME, OPTIONS = ("sentinel", {"master_name": "mymaster"}) if CONFIG["sentinel"] else ("redis", {})
app = Celery("drill", broker=";".join(f"{SCHEME}://{node}/{CONFIG['db']}" for node in CONFIG["nodes"]))
app.conf.update(broker_transport_options=OPTIONS, broker_connection_retry_on_startup=True, task_acks_late=True)
task = app.task(name="say")(say)


def is_error(record: logging.LogRecord) -> bool:
    """Leave out that the subscriber for remote control has lost its connection, and the notice that follows each lost connection."""
    frames = traceback.extract_tb(sys.exc_info()[2])
    is_of_subscriber = "Connection to broker lost" in record.getMessage() and any(frame.name == "_receive" for frame in frames)
    return not is_of_subscriber and "CPendingDeprecationWarning" not in record.getMessage()


def work() -> None:
    warnings.simplefilter("ignore", SecurityWarning)  # about running as root
    errors = Errors()
    errors.addFilter(is_error)
    signals.setup_logging.connect(lambda **_: logging.getLogger().addHandler(errors), weak=False)
    app.Worker(concurrency=2, quiet=True).start()


if __name__ == "__main__":
    run(work, lambda job: task.delay("ran", job))
