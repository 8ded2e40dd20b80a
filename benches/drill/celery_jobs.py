"""The part of drill.py by Celery. It acknowledges a job after running it."""

import logging
import warnings

from celery import Celery, signals
from celery.exceptions import CPendingDeprecationWarning, SecurityWarning

from benches.drill import CONFIG, Errors, run, say

app = Celery("drill", broker=";".join(f"sentinel://{node}/{CONFIG['db']}" for node in CONFIG["nodes"]))
app.conf.update(broker_transport_options={"master_name": "mymaster"}, broker_connection_retry_on_startup=True, task_acks_late=True)
task = app.task(name="say")(say)


def work() -> None:
    warnings.simplefilter("ignore", SecurityWarning)  # about running as root
    warnings.simplefilter("ignore", CPendingDeprecationWarning)  # repeated after each lost connection
    signals.setup_logging.connect(lambda **_: logging.getLogger().addHandler(Errors()), weak=False)
    app.Worker(concurrency=2, quiet=True).start()


if __name__ == "__main__":
    run(work, lambda job: task.delay("ran", job))
