"""Runs tests of the console in a browser, one after another on the same cluster."""

import os
import pathlib
import re
import sys
import tempfile
import traceback

from support.browser import Browser
from support.nodes import Nodes

PHONE = {"width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": True}


class Console:
    """The console of node 1."""

    def __init__(self, nodes, browser):
        self.nodes, self.browser = nodes, browser
        self.port = re.findall(r'(?m)^admin\s*=\s*"127\.0\.0\.1:(\d+)"', nodes.config.read_text())[0]

    def save(self, name):
        folder = os.environ.get("QUORATE_SCREENSHOTS")
        if folder:
            pathlib.Path(folder).mkdir(parents=True, exist_ok=True)
            self.browser.picture(pathlib.Path(folder) / f"{name}.png")


def passes(test, page):
    try:
        test(page)
    except Exception:
        page.save(f"failed-{test.__name__}")
        print(f"FAILED  {test.__name__}\n{traceback.format_exc()}", flush=True)
        return False
    print(f"ok      {test.__name__}", flush=True)
    return True


def run(page_class, tests):
    """Gives all tests one object of this subclass of Console, and exits."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = pathlib.Path(name)
        browser = Browser(folder)
        try:
            nodes = Nodes(folder, kills=True)
            try:
                page = page_class(nodes, browser)
                passed = sum(passes(test, page) for test in tests)
            finally:
                nodes.stop()
        finally:
            browser.close()
    print(f"{passed} passed, {len(tests) - passed} failed")
    sys.exit(passed < len(tests))
