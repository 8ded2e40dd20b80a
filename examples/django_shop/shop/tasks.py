import quorate
from django.db import connection, transaction

from .celery import app
from .models import Order, orders_tag


@app.task  # type: ignore[untyped-decorator]
def ship(order_id: int) -> None:
    """The order always exists, since the job was committed with it."""
    with transaction.atomic():
        order = Order.objects.get(id=order_id)
        order.is_shipped = True
        order.save(update_fields=["is_shipped"])
        quorate.Emitter(connection).delete(orders_tag(order.customer))
