"""The jobs of celery_jobs.py and rq_jobs.py. `celery -A framework_cases.tasks` takes its addresses from the environment."""

import ast
import os
import time
from typing import Any

import celery
import kombu
import kombu.common
import kombu.serialization
import rq

kombu.serialization.register(
    "literal", lambda value: repr(value).encode(), lambda data: ast.literal_eval(data.decode()), "application/x-literal", "binary"
)


def new_app(broker: str, backend: str) -> celery.Celery:
    app = celery.Celery("tasks", broker=broker, backend=backend, set_as_current=False)
    app.conf.update(
        broker_transport_options={"global_keyprefix": "shop:"},
        accept_content=["json", "literal"],
        task_routes={"routed": {"queue": "mail", "headers": {"desk": 7}}},
        task_queues=[kombu.Queue("celery"), kombu.Queue("mail"), kombu.common.Broadcast("all")],
        task_send_sent_event=True,
    )

    def report(task: Any, *values: object, tries: int = 1) -> dict[str, Any]:
        request = task.request
        if request.retries + 1 < tries:
            raise task.retry(countdown=0)
        return {"values": repr(values), "queue": request.delivery_info["routing_key"], "desk": request.get("desk"), "at": time.time()}

    for name in ("report", "routed"):
        app.task(report, name=name, bind=True, shared=False)
    app.task(report, name="quiet", bind=True, shared=False, ignore_result=True)
    app.task(add, name="add", shared=False)
    return app


def add(a: int, b: int) -> int:
    return a + b


def fail_once() -> str:
    if rq.get_current_job().retries_left:
        raise RuntimeError("the first try")
    return "the second try"


if "TASKS_BROKER" in os.environ:
    app = new_app(os.environ["TASKS_BROKER"], os.environ["TASKS_BACKEND"])
