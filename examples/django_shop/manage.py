#!/usr/bin/env python3
"""A shop that commits an order, its job and the invalidation of its customer's page together. docs/postgres-frameworks.md runs it."""

import os

from django.core.management import execute_from_command_line

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
execute_from_command_line()
