"""For a development machine: there are no logins, and no protection against forged requests."""

import os

DEBUG = True
SECRET_KEY = "only for this example"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# The driver reads PGHOST, PGPORT, PGUSER and PGPASSWORD.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "shop")}}

# By default, the nodes of `quorate dev`. The cache is in database 0, and the jobs are in database 1, where `cache.clear()` spares them.
NODES = os.environ.get("SHOP_NODES", "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003").split(",")
CACHES = {"default": {"BACKEND": "quorate.django.Cache", "LOCATION": [f"redis://{node}/0" for node in NODES]}}
CELERY_BROKER_URL = [f"redis://{node}/1" for node in NODES]
