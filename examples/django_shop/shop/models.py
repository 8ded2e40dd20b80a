from django.db import models


class Order(models.Model):
    customer = models.TextField(db_index=True)
    item = models.TextField()
    is_shipped = models.BooleanField(default=False)


def orders_tag(customer: str) -> str:
    """Deleting this key invalidates all cached values that show the customer's orders."""
    return f"orders-of:{customer}"
