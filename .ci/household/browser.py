"""A headless Chromium, driven through the DevTools protocol on a pipe."""

import json
import subprocess
from pathlib import Path
from typing import Any

from machines import Failure, wait_for

FLAGS = """--headless --remote-debugging-pipe --no-sandbox --window-size=1280,900 --disable-gpu --no-first-run
    --disable-background-networking --disable-component-update --disable-extensions --no-proxy-server
    --force-prefers-reduced-motion --no-startup-window"""


class Browser:
    """A browser with one tab, which accepts a self-signed certificate as its user would."""

    def __init__(self, directory: Path) -> None:
        self.downloads = directory / "downloads"
        # Chromium reads commands from descriptor 3 and writes to descriptor 4. The shell moves the pipes there.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >&2', "sh", "chromium", *FLAGS.split()]
        command.append(f"--user-data-dir={directory}/profile")
        with (directory / "chromium.log").open("w") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        self._last_id = 0
        self._session: dict[str, str] = {}
        self._call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(self.downloads))
        tab = self._call("Target.createTarget", url="about:blank", newWindow=True)["targetId"]
        self._session = self._call("Target.attachToTarget", targetId=tab, flatten=True)
        self._call("Security.setIgnoreCertificateErrors", ignore=True)

    def _call(self, method: str, **params: object) -> dict[str, Any]:
        """Returns the result, which is empty after an error."""
        assert self._process.stdin and self._process.stdout
        self._last_id += 1
        request = {"id": self._last_id, "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        self._process.stdin.flush()
        while True:
            frame = bytearray()
            while (byte := self._process.stdout.read(1)) != b"\0":
                if not byte:
                    raise Failure("Chromium has ended")
                frame += byte
            message = json.loads(frame)
            if message.get("id") == self._last_id:
                return dict(message.get("result", {}))

    def evaluate(self, expression: str) -> Any:
        """The value is None if the expression throws, or if the tab is between two pages."""
        done = self._call("Runtime.evaluate", expression=expression, returnByValue=True)
        return None if "exceptionDetails" in done else done.get("result", {}).get("value")

    def wait_for(self, expression: str) -> Any:
        try:
            return wait_for(expression, lambda: self.evaluate(f"document.readyState == 'complete' && ({expression})"))
        except Failure as failure:
            raise Failure(f"{failure}\n{self.evaluate('location.href')} shows:\n{self.text()}") from None

    def text(self, selector: str = "body") -> str:
        return str(self.wait_for(f"document.querySelector({json.dumps(selector)}).innerText")).strip()

    def has(self, selector: str) -> bool:
        return bool(self.evaluate(f"document.querySelector({json.dumps(selector)})?.checkVisibility()"))

    def open(self, url: str) -> None:
        self.evaluate("window.isOld = true")
        self._call("Page.navigate", url=url)
        self.wait_for("!window.isOld")

    def click(self, selector: str, text: str = "") -> None:
        """Uses the mouse, so the click misses an element that is hidden or covered."""
        x, y = self.wait_for(f"""[...document.querySelectorAll({json.dumps(selector)})]
            .filter(element => element.checkVisibility() && element.textContent.includes({json.dumps(text)}))
            .slice(0, 1)
            .map(element => {{
                element.scrollIntoView({{ block: 'center', behavior: 'instant' }});
                const box = element.getClientRects()[0];
                return [box.x + box.width / 2, box.y + box.height / 2];
            }})[0]""")
        for kind in ["mousePressed", "mouseReleased"]:
            self._call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def follow(self, selector: str, text: str = "") -> None:
        """Clicks a link or a button, and waits for the page to which it leads."""
        self.evaluate("window.isOld = true")
        self.click(selector, text)
        self.wait_for("!window.isOld")

    def submit(self, selector: str, text: str) -> None:
        """Types into a field, presses Enter, and waits for the page to which that leads."""
        self.click(selector)
        self._call("Input.insertText", text=text)
        self.evaluate("window.isOld = true")
        self._call("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r", windowsVirtualKeyCode=13)
        self.wait_for("!window.isOld")
