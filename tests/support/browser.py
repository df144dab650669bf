"""A real headless browser, driven like DevTools does it: JSON commands over two pipes.

Source: the Chrome DevTools protocol (`--remote-debugging-pipe`: descriptors 3 and 4, with a NUL after each
message).
"""

import base64
import json
import os
import select
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

PROGRAMS = ("chromium", "chromium-browser", "google-chrome")
_SECONDS = 30.0


def find_browser() -> str | None:
    return next((path for name in PROGRAMS if (path := shutil.which(name))), None)


class Browser:
    """One page in a browser whose profile is stored in ``directory``."""

    def __init__(self, directory: Path, *, width: int = 1400, height: int = 900, dark: bool = False) -> None:
        executable = find_browser()
        assert executable is not None
        to_browser, self._write_fd = os.pipe()
        self._in, from_browser = os.pipe()

        def descriptors() -> None:
            os.dup2(to_browser, 103)
            os.dup2(from_browser, 104)
            os.dup2(103, 3)
            os.dup2(104, 4)

        options = [
            "--headless=new",
            "--remote-debugging-pipe",
            "--no-sandbox",
            "--disable-gpu",
            "--no-first-run",
        ]
        options += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
        options += [f"--user-data-dir={directory}", f"--window-size={width},{height}", "--hide-scrollbars"]
        self._process = subprocess.Popen(
            [executable, *options, "about:blank"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=(3, 4),
            preexec_fn=descriptors,
        )
        os.close(to_browser)
        os.close(from_browser)
        self._count = 0
        self._buffer = b""
        self._session = ""
        targets = self.send_command("Target.getTargets")["targetInfos"]
        (target,) = [target["targetId"] for target in targets if target["type"] == "page"]
        self._session = self.send_command("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.resize(width, height)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.send_command("Emulation.setEmulatedMedia", features=[scheme])

    def send_command(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Raises: AssertionError with the browser's error message."""
        self._count += 1
        message = {"id": self._count, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write_fd, json.dumps(message).encode() + b"\0")
        end = time.monotonic() + _SECONDS
        while time.monotonic() < end:
            response = self._read_message(end)
            if response.get("id") == self._count:
                assert "error" not in response, f"{method}: {response['error']}"
                return dict(response["result"])
        raise AssertionError(f"{method}: no answer within {_SECONDS:.0f} s")

    def _read_message(self, end: float) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            ready, _, _ = select.select([self._in], [], [], max(0.0, end - time.monotonic()))
            assert ready, "the browser says nothing"
            data = os.read(self._in, 1 << 20)
            assert data, "the browser has ended"
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(b"\0")
        return dict(json.loads(message))

    def resize(self, width: int, height: int = 900) -> None:
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.send_command("Emulation.setDeviceMetricsOverride", **metrics)

    def open(self, url: str) -> None:
        self.send_command("Page.navigate", url=url)

    def run(self, expression: str) -> Any:
        """Evaluates JavaScript on the page and returns the result, awaiting promises."""
        response = self.send_command(
            "Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True
        )
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    def wait(self, expression: str) -> Any:
        """Waits until the expression is true."""
        end = time.monotonic() + _SECONDS
        while not (value := self.run(expression)):
            assert time.monotonic() < end, f"never true: {expression}"
            time.sleep(0.05)
        return value

    def text(self, selector: str = "body") -> str:
        """Returns the visible text of all matching elements."""
        return self.run(f"[...document.querySelectorAll({selector!r})].map(e => e.innerText).join('\\n')")

    def wait_for_text(self, selector: str, *expected: str) -> str:
        """Waits until the elements show every expected text, and returns their text."""
        end = time.monotonic() + _SECONDS
        while True:
            text = self.text(selector)
            if all(part in text for part in expected):
                return text
            assert time.monotonic() < end, f"{selector} never showed {expected}:\n{self.text()[:3000]}"
            time.sleep(0.1)

    def activate(self, selector: str, text: str = "") -> None:
        """Focuses the first matching element that has this text, and presses Enter."""
        element = f"[...document.querySelectorAll({selector!r})].find(e => e.innerText.includes({text!r}))"
        self.wait(f"Boolean({element})")
        self.run(f"{element}.focus()")
        self.press_key("Enter")

    def press_key(self, key: str) -> None:
        codes = {"Tab": 9, "Enter": 13, "Escape": 27}
        text = {"text": "\r"} if key == "Enter" else {"text": key} if len(key) == 1 else {}
        key_fields = {"key": key, "windowsVirtualKeyCode": codes.get(key, ord(key[0].upper()))}
        self.send_command("Input.dispatchKeyEvent", type="keyDown", **key_fields, **text)
        self.send_command("Input.dispatchKeyEvent", type="keyUp", **key_fields)

    def save_screenshot(self, path: Path) -> None:
        path.write_bytes(base64.b64decode(self.send_command("Page.captureScreenshot")["data"]))

    def close(self) -> None:
        self._process.terminate()
        self._process.wait(20)
        os.close(self._in)
        os.close(self._write_fd)
