"""The Django project in examples/."""

import contextlib
import http.client
import json
import subprocess
import sys
from typing import Any

from framework_cases.common import dead_port, environment, start_module
from relay_cases.fixture import Fixture
from support import relays
from support.expect import equal
from support.nodes import ROOT
from support.ports import free_port
from support.wait import TIMEOUT_SECONDS, wait_until

SHOP = ROOT / "examples/django_shop"


def settings(f: Fixture, ports: list[int]) -> dict[str, str]:
    database = {"PGHOST": "127.0.0.1", "PGPORT": str(f.postgres.port), "PGUSER": "postgres", "PGDATABASE": f.name}
    return database | {"SHOP_NODES": ",".join(relays.addresses(ports))}


def manage(env: dict[str, str], *arguments: str) -> str:
    command = [sys.executable, "manage.py", *arguments]
    done = subprocess.run(command, cwd=SHOP, env=environment(**env), capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0, f"manage.py {arguments} exited with {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def ask(port: int, method: str, form: str | None = None) -> Any:
    """Returns None until the server listens."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        try:
            connection.request(method, "/orders/ada", form, {"Content-Type": "application/x-www-form-urlencoded"})
        except ConnectionRefusedError:
            return None
        response = connection.getresponse()
        assert response.status < 300, f"{method} got the status {response.status}"
        return json.load(response)


def test_the_examples_tests_need_only_postgresql(f: Fixture) -> None:
    env = settings(f, [dead_port(f)])
    output = manage(env, "test")
    assert "Ran 5 tests" in output, output
    manage(env, "makemigrations", "--check", "--dry-run")


def test_the_example_ships_an_order(f: Fixture) -> None:
    env, port = settings(f, f.nodes.ports), free_port()
    manage(env, "migrate")
    f.start()
    start_module(f, "manage", "runserver", "--noreload", f"127.0.0.1:{port}", folder=SHOP, **env)
    wait_until("the shop answers", lambda: ask(port, "GET") == {"orders": []})
    f.sql("INSERT INTO shop_order (customer, item, is_shipped) VALUES ('ada', 'cup', true)")
    equal(ask(port, "GET"), {"orders": []})  # so the page is cached

    def page(is_shipped: bool) -> dict[str, Any]:
        return {"orders": [{"item": "cup", "is_shipped": True}, {"item": "teapot", "is_shipped": is_shipped}]}

    ask(port, "POST", "item=teapot")
    f.catch_up()
    equal(ask(port, "GET"), page(is_shipped=False))
    start_module(f, "celery", "-A", "shop", "worker", "--pool=solo", "--without-mingle", folder=SHOP, **env)
    wait_until("the page shows that the teapot is shipped", lambda: ask(port, "GET") == page(is_shipped=True))
