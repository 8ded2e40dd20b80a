"""redis-py for Quorate: fails over between nodes, and runs each write once."""

from . import asyncio
from ._blocking import ConnectionPool, Redis
from ._conditions import Pipeline
from ._emitter import Emitter
from ._errors import NotEmittableError, UnknownOutcomeError, UnmetConditionError
from ._load import get_or_load
from ._transaction import run_transaction

__all__ = [
    "ConnectionPool",
    "Emitter",
    "NotEmittableError",
    "Pipeline",
    "Redis",
    "UnknownOutcomeError",
    "UnmetConditionError",
    "asyncio",
    "get_or_load",
    "run_transaction",
]
