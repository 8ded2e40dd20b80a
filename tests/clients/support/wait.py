"""Waits for conditions. No other module sleeps."""

import time

TIMEOUT_SECONDS = 120
LOOK_EVERY_SECONDS = 0.05


def wait_until(what, holds, seconds=TIMEOUT_SECONDS):
    """Returns when `holds()` is true, and fails with `what` after `seconds`. An exception of `holds()` ends the wait."""
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"not in {seconds} s: {what}"
        time.sleep(LOOK_EVERY_SECONDS)
