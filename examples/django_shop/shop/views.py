from typing import cast

import quorate
import quorate.celery
import quorate.django
from django.core.cache import caches
from django.db import connection, transaction
from django.http import HttpRequest, JsonResponse
from django.views import View

from .models import Order, orders_tag
from .tasks import ship


@transaction.atomic
def place_order(customer: str, item: str) -> Order:
    """The row, the job and the invalidation all take effect, or none does. Only PostgreSQL has to be up."""
    order = Order.objects.create(customer=customer, item=item)
    quorate.celery.enqueue(connection, ship.s(order.pk))
    quorate.Emitter(connection).delete(orders_tag(customer))
    return order


class Orders(View):
    def get(self, request: HttpRequest, customer: str) -> JsonResponse:
        def load() -> list[object]:
            return list(Order.objects.filter(customer=customer).order_by("id").values("item", "is_shipped"))

        cache = cast("quorate.django.Cache", caches["default"])
        return JsonResponse({"orders": cache.get_or_set(f"page:{customer}", load, 3600, tags=[orders_tag(customer)])})

    def post(self, request: HttpRequest, customer: str) -> JsonResponse:
        item = request.POST.get("item", "")
        if not item or not item.isprintable():
            return JsonResponse({"error": "the form needs the field 'item', with printable text"}, status=400)
        return JsonResponse({"id": place_order(customer, item).pk}, status=201)
