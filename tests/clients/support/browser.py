"""Headless Chromium, driven by chromedriver's WebDriver protocol."""

import base64
import json
import os
import shutil
import subprocess
import urllib.error
import urllib.request

from support.ports import free_port
from support.wait import wait_until

# Without these, Chromium talks to its maker's hosts. --disable-gpu: test machines have none.
FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]
FLAGS += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
ANSWER_SECONDS = 60
TAB = "\ue004"


class Browser:
    """One window with an empty profile in `folder`."""

    def __init__(self, folder):
        driver = shutil.which("chromedriver")
        assert driver, "chromedriver is missing: install Debian's packages chromium and chromium-driver"
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        port = free_port()
        self.base = f"http://127.0.0.1:{port}"
        self.session = ""
        with open(folder / "chromedriver.log", "ab") as log:
            self.process = subprocess.Popen([driver, f"--port={port}"], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            wait_until("chromedriver answers", self.is_there, ANSWER_SECONDS)
            flags = [*FLAGS, f"--user-data-dir={folder / 'profile'}"]
            if hasattr(os, "geteuid") and os.geteuid() == 0:
                flags.append("--no-sandbox")  # Chromium doesn't start as root with it
            options = {"args": flags}
            chromium = shutil.which("chromium")
            if chromium:
                options["binary"] = chromium
            answer = self.call("POST", "/session", {"capabilities": {"alwaysMatch": {"goog:chromeOptions": options}}})
            self.session = f"/session/{answer['sessionId']}"
        except BaseException:
            self.close()
            raise

    def is_there(self):
        assert self.process.poll() is None, "chromedriver has ended"
        try:
            return self.call("GET", "/status")["ready"]
        except OSError:
            return False

    def call(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.base + path, data, {"Content-Type": "application/json"}, method=method)
        try:
            with self.opener.open(request, timeout=ANSWER_SECONDS) as answer:
                return json.load(answer)["value"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.read().decode(errors='replace')}") from error

    def open(self, url):
        self.call("POST", f"{self.session}/url", {"url": url})

    def run(self, script, *args):
        """The value that JavaScript returns in the page."""
        return self.call("POST", f"{self.session}/execute/sync", {"script": script, "args": args})

    def text(self, selector):
        """The visible text of the first element that matches, or an empty one."""
        return self.run("const found = document.querySelector(arguments[0]); return found ? found.innerText : '';", selector)

    def devtools(self, command, **parameters):
        self.call("POST", f"{self.session}/goog/cdp/execute", {"cmd": command, "params": parameters})

    def press(self, key):
        keys = [{"type": "keyDown", "value": key}, {"type": "keyUp", "value": key}]
        self.call("POST", f"{self.session}/actions", {"actions": [{"type": "key", "id": "keyboard", "actions": keys}]})

    def picture(self, path):
        path.write_bytes(base64.b64decode(self.call("GET", f"{self.session}/screenshot")))

    def close(self):
        try:
            if self.session:
                self.call("DELETE", self.session)
        finally:
            self.process.terminate()
            self.process.wait()
    