"""A page in headless Chromium that a test controls over the browser's debugging pipe. Needs Debian's package `chromium`."""

import base64
import contextlib
import fcntl
import json
import os
import select
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sim.local.process import tie_to_this_process

FLAGS = (
    "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--hide-scrollbars", "--remote-debugging-pipe",
)  # fmt: skip
ANSWER_S = 20.0


class Page:
    """A browser's page. Records its errors and the addresses that it requests."""

    def __init__(self, commands: int, answers: int) -> None:
        """`commands`, `answers`: the descriptors of the debugging pipe."""
        self.errors: list[str] = []
        """Errors and warnings on the console, and exceptions in scripts."""
        self.requests: list[str] = []
        self._commands, self._answers = commands, answers
        self._data = b""
        self._number = 0
        self._session: str | None = None
        (target,) = [one for one in self.call("Target.getTargets")["targetInfos"] if one["type"] == "page"]
        self._session = self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method: str, **params: Any) -> dict[str, Any]:
        """Call a method of the DevTools protocol, and return its result."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": params}
        if self._session is not None:
            message["sessionId"] = self._session
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._next()
            if answer.get("id") == self._number:
                assert "error" not in answer, answer
                return answer["result"]
            self._note(answer)

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._data:
            assert select.select([self._answers], [], [], ANSWER_S)[0], "the browser does not answer"
            data = os.read(self._answers, 1 << 20)
            assert data, "the browser has ended"
            self._data += data
        line, _, self._data = self._data.partition(b"\0")
        return json.loads(line)

    def _note(self, event: dict[str, Any]) -> None:
        method, params = event["method"], event["params"]
        if method == "Network.requestWillBeSent":
            self.requests.append(params["request"]["url"])
        elif method == "Runtime.exceptionThrown":
            self.errors.append(json.dumps(params["exceptionDetails"]))
        elif method == "Log.entryAdded" and params["entry"]["level"] in ("error", "warning"):
            self.errors.append(json.dumps(params["entry"]))
        elif method == "Runtime.consoleAPICalled" and params["type"] in ("error", "warning", "assert"):
            self.errors.append(json.dumps(params["args"]))

    def open(self, url: str) -> None:
        """Load a page."""
        self.call("Page.navigate", url=url)

    def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression. Waits for it if it is a promise."""
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def wait_for(self, expression: str, seconds: float = 15.0) -> Any:
        """Wait until an expression is true, and return its value."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            found = self.evaluate(expression)
            if found:
                return found
            time.sleep(0.05)
        raise AssertionError(f"not within {seconds:g} s: {expression}\n{self.evaluate('document.body.innerText')}")

    def click(self, selector: str) -> None:
        """Click with the mouse on the middle of an element."""
        box = self.evaluate(
            f"(() => {{ const found = document.querySelector({json.dumps(selector)});"
            " found.scrollIntoView({ block: 'nearest' }); const box = found.getBoundingClientRect();"
            " return [box.x + box.width / 2, box.y + box.height / 2]; })()"
        )
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=box[0], y=box[1], button="left", clickCount=1)

    def press(self, key: str, text: str = "") -> None:
        """Press and release a key."""
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    def screenshot(self, path: Path) -> None:
        """Write a picture of the visible part as PNG."""
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", format="png")["data"]))


@contextlib.contextmanager
def chromium_page(profile: Path, size: str = "1300,1000", *flags: str) -> Iterator[Page]:
    """Start Chromium with an empty page, and end it afterwards. `profile`: an empty folder for the browser's own files."""
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("there is no chromium on this machine; install Debian's package: apt-get install chromium")
    pipes = [*os.pipe(), *os.pipe()]
    # Chromium reads commands from descriptor 3 and answers on 4. High numbers do not collide with these.
    theirs = [fcntl.fcntl(pipes[place], fcntl.F_DUPFD, 20) for place in (0, 3)]
    script = f'exec "$0" "$@" 3<&{theirs[0]} 4>&{theirs[1]}'
    command = [
        "bash",
        "-c",
        script,
        program,
        *FLAGS,
        f"--user-data-dir={profile}",
        f"--window-size={size}",
        *flags,
        "about:blank",
    ]
    browser = subprocess.Popen(
        command, pass_fds=theirs, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=tie_to_this_process()
    )
    try:
        for descriptor in (*theirs, pipes[0], pipes[3]):
            os.close(descriptor)
        yield Page(pipes[1], pipes[2])
    finally:
        os.close(pipes[1])  # Chromium ends when the pipe is closed
        os.close(pipes[2])
        try:
            browser.wait(10)
        except subprocess.TimeoutExpired:
            browser.kill()
            browser.wait()
