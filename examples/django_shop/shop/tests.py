"""These need only PostgreSQL. Without a relay, emitted commands stay in the view `quorate.commands`."""

import json
from unittest import mock

from django.db import connection, transaction
from django.test import TestCase

from .models import Order
from .tasks import ship
from .views import place_order


def emitted() -> list[tuple[int, list[str]]]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT database, command FROM quorate.commands")
        return list(cursor.fetchall())


class OrderTests(TestCase):
    def test_an_order_comes_with_its_job_and_its_invalidation(self) -> None:
        order_id = self.client.post("/orders/ada", {"item": "teapot"}).json()["id"]
        self.assertEqual(Order.objects.get(id=order_id).item, "teapot")
        (database, [command, queue, message]), invalidation = emitted()
        self.assertEqual((database, command, queue), (1, "LPUSH", "celery"))
        headers = json.loads(message)["headers"]
        self.assertEqual((headers["task"], headers["argsrepr"]), (ship.name, repr((order_id,))))
        self.assertEqual(invalidation, (0, ["DEL", "orders-of:ada"]))

    def test_a_rollback_leaves_nothing(self) -> None:
        with self.assertRaisesMessage(RuntimeError, "declined"), transaction.atomic():
            place_order("ada", "piano")
            raise RuntimeError("the card was declined")
        self.assertEqual((Order.objects.count(), emitted()), (0, []))

    def test_an_order_needs_an_item(self) -> None:
        self.assertEqual(self.client.post("/orders/ada").status_code, 400)
        self.assertEqual(emitted(), [])

    def test_shipping_invalidates_the_page(self) -> None:
        ship(Order.objects.create(customer="ada", item="teapot").pk)
        self.assertTrue(Order.objects.get().is_shipped)
        self.assertEqual(emitted(), [(0, ["DEL", "orders-of:ada"])])

    def test_the_page_is_cached_with_its_tag(self) -> None:
        Order.objects.create(customer="ada", item="teapot")
        with mock.patch("quorate.django.Cache.get_or_set", side_effect=lambda key, load, timeout, tags: load()) as get_or_set:
            self.assertEqual(self.client.get("/orders/ada").json(), {"orders": [{"item": "teapot", "is_shipped": False}]})
        self.assertEqual(get_or_set.call_args.kwargs["tags"], ["orders-of:ada"])
