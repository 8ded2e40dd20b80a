#!/usr/bin/env python3
"""The packages' emitters and jobs, and the Django cache and example, with PostgreSQL, a relay and real workers. The cases are in framework_cases/.

    QUORATE_BIN=target/debug/quorate PYTHONPATH=src/clients/python python tests/clients/relay_frameworks.py [PART_OF_A_NAME…]

Needs PostgreSQL, node with npm, and the packages `celery[redis]`, `rq`, `django`, `django-rq`, `psycopg`, `psycopg2`, `asyncpg` and
`sqlalchemy[asyncio]`. The last line is "N passed, M failed".
"""

import signal
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from framework_cases import celery_jobs, django_cache, emitters, example, node, rq_jobs
from relay_cases.fixture import Case, Fixture, Servers

# The groups run at the same time, each with its own servers.
GROUPS = ((emitters, django_cache, celery_jobs, rq_jobs), (node, example))


def passes(case: Case, servers: Servers) -> bool:
    begun = time.monotonic()
    with Fixture(servers) as fixture:
        try:
            case(fixture)
        except Exception:
            logs = [f"{log.name}: {log.read_text(errors='replace')[-2000:]}" for log in fixture.folder.glob(f"{fixture.name}*.log")]
            print("\n".join([f"FAILED  {case.__name__}", traceback.format_exc(), *logs]), flush=True)
            return False
    print(f"ok      {case.__name__} ({time.monotonic() - begun:.0f} s)", flush=True)
    return True


def run(cases: list[Case]) -> int:
    """Returns how many have passed."""
    if not cases:
        return 0
    with Servers() as servers:
        return sum(passes(case, servers) for case in cases)


def is_chosen(name: str, case: Case) -> bool:
    return name.startswith("test_") and any(part in f"{case.__module__}.{name}" for part in sys.argv[1:] or [""])


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    groups = [[case for module in group for name, case in vars(module).items() if is_chosen(name, case)] for group in GROUPS]
    total = sum(map(len, groups))
    if not total:
        sys.exit(f"no case in tests/clients/framework_cases has one of {sys.argv[1:]} in its name")
    with ThreadPoolExecutor(len(groups)) as threads:
        try:
            passed = sum(threads.map(run, groups))
        finally:
            for cases in groups:
                cases.clear()  # so that no further case starts after an interrupt
    print(f"{passed} passed, {total - passed} failed")
    sys.exit(passed < total)


main()
