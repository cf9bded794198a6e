"""Chromium without a window, as checks of the page need it: it looks, presses keys and takes pictures."""

import base64
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.action_chains import ActionChains

DESKTOP, PHONE = 1360, 360

# Nothing of it leaves this machine, and it keeps nothing.
FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)

# Texts that are too faint: those with a contrast below 4.5 to what is behind them (WCAG 2.2, 1.4.3).
FAINT = """
const part = value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
const read = color => {
  const numbers = color.match(/[\\d.]+/g).map(Number);
  const scale = color.startsWith("rgb") ? 255 : 1;
  return [numbers.slice(0, 3).map(value => part(value / scale)), numbers[3] ?? 1];
};
const light = ([r, g, b]) => 0.2126 * r + 0.7152 * g + 0.0722 * b;
const behind = element => {
  for (let at = element; at; at = at.parentElement) {
    const [color, opacity] = read(getComputedStyle(at).backgroundColor);
    if (opacity === 1) return light(color);
  }
  return 1;
};
const faint = [];
const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
while (texts.nextNode()) {
  const element = texts.currentNode.parentElement;
  const text = texts.currentNode.nodeValue.trim();
  if (!text || !element.checkVisibility()) continue;
  const [ink, back] = [light(read(getComputedStyle(element).color)[0]), behind(element)];
  const contrast = (Math.max(ink, back) + 0.05) / (Math.min(ink, back) + 0.05);
  if (contrast < 4.5) faint.push(`${text.slice(0, 40)} (${contrast.toFixed(1)})`);
}
return faint;
"""

CONTROLS = {"button", "link", "textbox", "slider", "progressbar", "combobox", "checkbox", "table", "dialog"}


def program(name: str) -> str:
    """Where a program is."""
    path = shutil.which(name)
    return path or sys.exit(f"{name} is not installed; on Debian: apt install chromium chromium-driver")


class Browser:
    """One page in one browser."""

    def __init__(self) -> None:
        self.profile = tempfile.TemporaryDirectory(prefix="starling-browser-", ignore_cleanup_errors=True)
        options = webdriver.ChromeOptions()
        options.binary_location = program("chromium")
        # Chromium's sandbox refuses to work for root.
        sandbox = ("--no-sandbox",) if os.geteuid() == 0 else ()
        for flag in (*FLAGS, *sandbox, f"--user-data-dir={self.profile.name}"):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.driver = webdriver.Chrome(options=options, service=Service(program("chromedriver")))
        self.driver.set_page_load_timeout(120)

    def close(self) -> None:
        """Ends the browser."""
        self.driver.quit()
        self.profile.cleanup()

    def show(self, width: int, *, is_dark: bool) -> None:
        """Gives the page another width, and the colours of the day or of the night."""
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 700}
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [scheme]})

    def run(self, script: str, *arguments: object) -> Any:
        """Runs a script in the page, and gives what it returns."""
        return self.driver.execute_script(script, *arguments)

    def text(self, selector: str) -> str:
        """The text of an element."""
        return str(self.run("return document.querySelector(arguments[0])?.innerText ?? ''", selector))

    def press(self, *keys: str) -> None:
        """Presses keys, as they would be on a keyboard."""
        ActionChains(self.driver).send_keys(*keys).perform()

    def wait(self, wanted: str, is_so: Callable[[], object], seconds: float = 60) -> None:
        """Waits until something is so."""
        end = time.monotonic() + seconds
        while not is_so():
            if time.monotonic() > end:
                raise AssertionError(
                    f"after {seconds:.0f} s: no {wanted}; the page says: {self.text('body')}"
                )
            time.sleep(0.1)

    def wait_for(self, selector: str, wanted: str, seconds: float = 60) -> None:
        """Waits until an element says something."""
        self.wait(f"{wanted!r} in {selector}", lambda: wanted in self.text(selector), seconds)

    def click(self, label: str) -> None:
        """Waits for a visible button or link with this text, and clicks it."""
        script = """
        const controls = (document.querySelector("dialog[open]") ?? document).querySelectorAll("a, button");
        const control = [...controls].find(it => it.checkVisibility() && it.textContent === arguments[0]);
        control?.focus();
        control?.click();
        return Boolean(control);
        """
        self.wait(f"control {label!r}", lambda: self.run(script, label))

    def count(self, selector: str) -> int:
        """The number of matching elements."""
        return int(self.run("return document.querySelectorAll(arguments[0]).length", selector))

    def check_looks(self, name: str, pictures: Path | None = None, *, is_dark: bool = False) -> None:
        """Checks width, contrast and labels on a laptop and a phone, in both colour schemes."""
        for width, suffix in ((DESKTOP, ""), (PHONE, "-phone")):
            for dark in (not is_dark, is_dark):
                self.show(width, is_dark=dark)
                where = f"{name}, {width} pixels wide, {'dark' if dark else 'light'}"
                assert not self.is_too_wide(), f"{where}: the page scrolls sideways"
                assert not (faint := self.faint()), f"{where}: hard to read: {faint}"
            assert not (roles := self.nameless()), f"{where}: without a name: {roles}"
            if pictures:
                self.save(pictures / f"{name}{suffix}.png")
        self.show(DESKTOP, is_dark=False)

    def focused(self) -> str:
        """The name of the element that has the focus; empty for the page itself."""
        node = self.run("return document.activeElement === document.body ? null : document.activeElement")
        return str(node.accessible_name) if node else ""

    def nameless(self) -> list[str]:
        """The roles of controls that a screen reader has no name for."""
        tree = self.driver.execute_cdp_cmd("Accessibility.getFullAXTree", {})["nodes"]
        shown = [node for node in tree if not node.get("ignored")]
        controls = [node for node in shown if node.get("role", {}).get("value") in CONTROLS]
        return [node["role"]["value"] for node in controls if not node.get("name", {}).get("value")]

    def faint(self) -> list[str]:
        """Texts with too little contrast."""
        return list(self.run(FAINT))

    def is_too_wide(self) -> bool:
        """Whether the page scrolls sideways."""
        return bool(self.run("const e = document.documentElement; return e.scrollWidth > e.clientWidth"))

    def complaints(self) -> list[str]:
        """The console's messages since the last call, without the browser's own pages."""
        said = [str(entry["message"]) for entry in self.driver.get_log("browser")]
        return [message for message in said if not message.startswith("chrome://")]

    def save(self, path: Path) -> None:
        """Writes the whole page as a picture, small where pngquant is installed."""
        height = self.run("return document.body.offsetHeight")
        # Without the place of a scroll bar, which no picture has.
        width = self.run("return innerWidth")
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        picture = self.driver.execute_cdp_cmd(
            "Page.captureScreenshot", {"captureBeyondViewport": True, "clip": clip}
        )
        path.write_bytes(base64.b64decode(picture["data"]))
        if quantize := shutil.which("pngquant"):
            subprocess.run([quantize, "--force", "--strip", "--output", path, "96", path], check=True)
