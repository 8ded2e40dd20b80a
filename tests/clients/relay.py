#!/usr/bin/env python3
"""`quorate relay` between a real PostgreSQL and three nodes. The cases are the functions `test_…` in relay_cases/.

    QUORATE_BIN=target/debug/quorate PYTHONPATH=src/clients/python python tests/clients/relay.py [PART_OF_A_NAME…]

Needs the packages `redis` and `psycopg`, PostgreSQL, `openssl` and `promtool`. The last line is "N passed, M failed".

It takes long: `bash tests/long` runs it.
"""

import signal
import sys
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from relay_cases import access, administration, commits, company_cas, connections, earlier_versions, installation, outages, positions, repairs, rules
from relay_cases.fixture import Case, Fixture, Servers

# Cases mostly wait for the relay's timers, so several run at a time. Each thread has its own servers, which a case may stop.
THREADS = 4
# The slowest first.
MODULES = (outages, administration, repairs, positions, connections, company_cas, access, rules, commits, installation, earlier_versions)


def passes(case: Case, servers: Servers) -> bool:
    begun = time.monotonic()
    with Fixture(servers) as fixture:
        try:
            case(fixture)
        except Exception:
            logs = [f"relay: {relay.said()[-2000:]}" for relay in fixture.relays[-2:]] + [f"PostgreSQL: {servers.postgres.said()[-1000:]}"]
            print("\n".join([f"FAILED  {case.__name__}", traceback.format_exc(), *logs]), flush=True)
            return False
    print(f"ok      {case.__name__} ({time.monotonic() - begun:.0f} s)", flush=True)
    return True


def run(cases: Iterator[Case]) -> int:
    """Returns how many cases have passed. Replaces the servers after a failure, which may leave them in any state."""
    passed = 0
    while case := next(cases, None):
        with Servers() as servers:
            while case and passes(case, servers):
                passed += 1
                case = next(cases, None)
    return passed


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    cases = [case for module in MODULES for name, case in vars(module).items() if name.startswith("test_")]
    cases = [case for case in cases if any(part in f"{case.__module__}.{case.__name__}" for part in sys.argv[1:] or [""])]
    total = len(cases)
    if not total:
        sys.exit(f"no case in tests/clients/relay_cases has one of {sys.argv[1:]} in its name")
    with ThreadPoolExecutor(THREADS) as threads:
        try:
            passed = sum(threads.map(run, [iter(cases)] * THREADS))
        finally:
            cases.clear()  # so that no further case starts after an interrupt
    print(f"{passed} passed, {total - passed} failed")
    sys.exit(passed < total)


main()
