"""A WebDriver session, with what a reader does and sees."""

import http.client
import json
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from harness.checks import TIMEOUT_S, Failure, require, retry_until, wait_until
from harness.network import free_base_port, private_host
from harness.processes import WORK, Process

CHROMIUM_FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]
CHROMIUM_FLAGS += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
# The key under which WebDriver returns the ID of an element.
ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
WINDOW = (1200, 800)
# How long the page may take to show a change.
PAGE_TIMEOUT_S = 60

# A script's prefix that sets `found` to the innermost visible element with the text `arguments[0]`.
FIND_TEXT = """
    const found = [...document.body.querySelectorAll('*')].findLast((it) => it.checkVisibility() && it.textContent.includes(arguments[0]));
"""


class Browser:
    """A WebDriver session."""

    def __init__(self, port: int, flags: list[str]) -> None:
        self._port, self._path = port, ""
        retry_until("ChromeDriver is ready", lambda: self.call("GET", "/status")["ready"])
        # The browser presents its client certificate, if it has one, without a dialog.
        prefs: dict[str, Any] = {"profile.content_settings.exceptions.auto_select_certificate": {"*,*": {"setting": {"filters": [{}]}}}}
        options = {"binary": shutil.which("chromium"), "args": flags, "prefs": prefs}
        capabilities = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "SEVERE"}}
        self._path = "/session/" + self.call("POST", "/session", {"capabilities": {"alwaysMatch": capabilities}})["sessionId"]

    def call(self, method: str, path: str, body: object = None) -> Any:
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, self._path + path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            value = json.load(response)["value"]
        require(response.status == 200, f"WebDriver refused {method} {path}: {value}")
        return value

    def script(self, code: str, *arguments: object) -> Any:
        return self.call("POST", "/execute/sync", {"script": code, "args": arguments})

    def open(self, url: str, window: tuple[int, int] = WINDOW) -> None:
        """Loads a new page in a window of this width and height."""
        self.call("POST", "/url", {"url": "about:blank"})
        metrics = {"width": window[0], "height": window[1], "deviceScaleFactor": 1, "mobile": False}
        self.call("POST", "/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": metrics})
        self.call("POST", "/url", {"url": url})

    def click(self, label: str) -> None:
        """Clicks the visible link or button with this label, once it exists."""
        find = (
            """return [...document.querySelectorAll('a, button')].find((it) => it.checkVisibility() && it.textContent === arguments[0])"""
        )
        element = self.wait(f"the page has a link or button `{label}`", lambda: self.script(find, label))
        self.call("POST", f"/element/{element[ELEMENT]}/click", {})

    def fill(self, **fields: str) -> None:
        """Types into the visible inputs with these names."""
        find = "return [...document.getElementsByName(arguments[0])].find((it) => it.checkVisibility())"
        for name, text in fields.items():
            element = self.wait(f"the page has an input `{name}`", partial(self.script, find, name))[ELEMENT]
            self.call("POST", f"/element/{element}/clear", {})
            self.call("POST", f"/element/{element}/value", {"text": text})

    def search(self, prefix: str) -> None:
        self.fill(prefix=prefix + "\N{LINE FEED}")

    def text(self, selector: str = "body") -> str:
        """The visible text of an element. A tab separates the cells of a table."""
        return str(self.script("return document.querySelector(arguments[0])?.innerText ?? ''", selector))

    def count(self, selector: str) -> int:
        return int(self.script("return document.querySelectorAll(arguments[0]).length", selector))

    def is_in_view(self, text: str) -> bool:
        """Whether the reader sees the start of `text` without scrolling."""
        code = """
            const box = found?.getBoundingClientRect();
            return Boolean(box) && found.contains(document.elementFromPoint(box.left + 5, box.top + 5))
        """
        return bool(self.script(FIND_TEXT + code, text))

    def stale_label(self, text: str) -> str:
        """The label with which the page marks `text` as stale, or an empty string."""
        code = "const stale = found?.closest('[data-stale]'); return stale ? getComputedStyle(stale, '::before').content : ''"
        return str(self.script(FIND_TEXT + code, text))

    def wait[T](self, claim: str, condition: Callable[[], T | None]) -> T:
        try:
            return wait_until(claim, condition, PAGE_TIMEOUT_S)
        except Failure:
            print(f"== the page\n{self.text()[:3000]}")
            raise

    def wait_for(self, *texts: str, without: str | None = None) -> None:
        """Waits, without a reload, until the page shows all of `texts`, and does not show `without`."""

        def is_shown() -> bool:
            page = self.text()
            return all(text in page for text in texts) and (without is None or without not in page)

        self.wait(f"the page shows {list(texts)}" + (f" without `{without}`" if without else ""), is_shown)

    def require_no_script_errors(self) -> None:
        """Covers the time since the last call. Failed requests are no errors of the script."""
        errors = [entry["message"] for entry in self.call("POST", "/se/log", {"type": "browser"}) if entry["source"] != "network"]
        require(not errors, f"the page has script errors: {errors}")


@contextmanager
def open_browser(prepare_home: Callable[[Path], None] | None = None) -> Iterator[Browser]:
    """Starts a browser with a new home directory, to which `prepare_home` can add certificates."""
    WORK.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="browser-", dir=WORK, ignore_cleanup_errors=True) as name:
        home, port = Path(name), free_base_port()
        if prepare_home:
            prepare_home(home)
        # The browser can reach only this process's clusters. As root, it does not start with its sandbox.
        flags = [*CHROMIUM_FLAGS, f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {private_host()}"]
        flags += [f"--user-data-dir={home / 'profile'}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        driver = Process("chromedriver", "chromedriver", f"--port={port}", directory=home, env=os.environ | {"HOME": name})
        try:
            browser = Browser(port, flags)
            try:
                yield browser
                browser.require_no_script_errors()
            finally:
                browser.call("DELETE", "")
        finally:
            driver.kill()
