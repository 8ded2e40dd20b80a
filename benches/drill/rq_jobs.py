"""The part of drill.py by RQ, whose worker forks for each job."""

import logging

import quorate
import redis
from rq import Queue, Worker

from benches.drill import CONFIG, Errors, run, say


def connect() -> redis.Redis:
    if CONFIG["sentinel"]:
        sentinels = [(host, int(port)) for host, port in (node.split(":") for node in CONFIG["nodes"])]
        return redis.Sentinel(sentinels).master_for("mymaster", db=CONFIG["db"])
    return quorate.Redis(CONFIG["nodes"], db=CONFIG["db"])


def work() -> None:
    logging.getLogger().addHandler(Errors())
    Worker(["default"], connection=connect()).work(logging_level="WARNING")


if __name__ == "__main__":
    queue = Queue(connection=connect())
    run(work, lambda job: queue.enqueue(say, "ran", job, result_ttl=0))
