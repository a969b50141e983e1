"""Control a headless Chromium over pipes with the DevTools protocol, without a driver or extra package.

    with Chromium(tmp_path) as browser:
        browser.open("http://127.0.0.1:7422/")
        browser.wait_until("document.title === 'huton'")
        browser.run("document.querySelector('button').click()")

All calls block, so run them in a thread.

Source: https://chromedevtools.github.io/devtools-protocol/
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from base64 import b64decode
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.waiting import wait_until

__all__ = ["CHROMIUM", "Chromium"]

CHROMIUM: Final = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("chromium-browser")
"""The path of the executable, or None if it is not installed."""

FLAGS: Final = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--remote-debugging-pipe"),
)
"""Disable background traffic, so that the browser connects only to the page's server."""


class Chromium:
    """One browser tab. ``console_errors`` collects its exceptions and log entries."""

    def __init__(self, directory: Path) -> None:
        assert CHROMIUM is not None
        # Chromium's sandbox does not start as root.
        sandbox = ["--no-sandbox"] if hasattr(os, "geteuid") and os.geteuid() == 0 else []
        theirs_in, self._out = os.pipe()
        self._in, theirs_out = os.pipe()

        def connect() -> None:
            # Duplicate both first, because either may currently be descriptor 3 or 4.
            source, sink = os.dup(theirs_in), os.dup(theirs_out)
            os.dup2(source, 3)
            os.dup2(sink, 4)

        self._process = subprocess.Popen(
            [CHROMIUM, *FLAGS, *sandbox, f"--user-data-dir={directory / 'chromium'}"],
            preexec_fn=connect,
            pass_fds=(3, 4),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(theirs_in)
        os.close(theirs_out)
        self.console_errors: list[str] = []
        self._received = b""
        self._last_id = 0
        self._session: str | None = None

    def __enter__(self) -> Chromium:
        try:
            target = self.call("Target.createTarget", url="about:blank")["targetId"]
            self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            for domain in ("Page", "Runtime", "Log"):
                self.call(f"{domain}.enable")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._in)
        os.close(self._out)

    def call(self, method: str, **params: Any) -> Mapping[str, Any]:
        """Call a DevTools method and return its result."""
        self._last_id += 1
        message: dict[str, Any] = {"id": self._last_id, "method": method, "params": params}
        if self._session is not None:
            message["sessionId"] = self._session
        os.write(self._out, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._next()
            if answer.get("id") == self._last_id:
                assert "error" not in answer, (method, answer)
                return dict(answer["result"])
            if answer.get("method") == "Runtime.exceptionThrown":
                self.console_errors.append(str(answer["params"]["exceptionDetails"]))
            elif answer.get("method") == "Log.entryAdded":
                self.console_errors.append(answer["params"]["entry"]["text"])

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._received:
            data = os.read(self._in, 1 << 20)
            assert data, "Chromium has exited"
            self._received += data
        message, _, self._received = self._received.partition(b"\0")
        return dict(json.loads(message))

    def open(self, url: str) -> None:
        """Navigate to *url*."""
        self.call("Page.navigate", url=url)

    def run(self, expression: str) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, (expression, answer["exceptionDetails"])
        return answer["result"].get("value")

    def wait_until(self, expression: str, holds: Callable[[Any], object] = bool) -> Any:
        """Poll *expression* until its value satisfies *holds*, and return that value."""

        def describe() -> object:
            return expression, self.run(expression), self.console_errors, self.run("document.body.innerText")

        return wait_until(lambda: [value] if holds(value := self.run(expression)) else [], describe)[0]

    def press(self, key: str, text: str = "") -> None:
        """Press a key."""
        self.call(
            "Input.dispatchKeyEvent", type="keyDown", key=key, code=key, text=text, windowsVirtualKeyCode=KEYS[key]
        )
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, code=key, windowsVirtualKeyCode=KEYS[key])

    def screenshot(self, file: Path, *, width: int = 1100, dark: bool = False) -> None:
        """Save a screenshot of the whole page."""
        scheme = [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]
        self.call("Emulation.setEmulatedMedia", features=scheme)
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False)
        picture = self.call("Page.captureScreenshot", captureBeyondViewport=True)
        file.write_bytes(b64decode(picture["data"]))


KEYS: Final = {"Tab": 9, "Enter": 13}


needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")

TEXT = "document.body?.innerText ?? ''"


def screenshot(browser: Chromium, name: str, **options: Any) -> None:
    """Save a screenshot if the environment variable SCREENSHOTS names a directory."""
    if directory := os.environ.get("SCREENSHOTS"):
        browser.screenshot(Path(directory, f"{name}.png"), **options)


def click(browser: Chromium, text: str) -> None:
    element = f"[...document.querySelectorAll('a, button')].find(each => each.textContent === {json.dumps(text)})"
    # One expression, because the page may replace the element at any time.
    browser.wait_until(f"(found => !!found?.offsetParent && (found.click(), true))({element})")
