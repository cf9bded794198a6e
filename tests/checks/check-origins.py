"""Opens the cart of the TypeScript client's README in a real browser, from another origin than the nodes.

With cors.origins it works; without, it changes nothing. Several tabs write to a slow server at the same
time, and examples/live.html follows a bucket. The cluster is one of its own, and is gone afterwards. Needs
Debian's packages chromium and chromium-driver, and selenium.
"""

import argparse
import os
import re
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from browser import Browser
from ui_cluster import Cluster

ROOT = Path(__file__).resolve().parents[2]
CLIENT = ROOT / "clients/typescript"
NODES = 3
PACKAGE = "/node_modules/starling/"
LIVE_PAGE = "/examples/live.html"

# Sends a request that needs no preflight, as a malicious page would.
FORGE = """
const [url, done] = arguments;
fetch(url, {method: "POST", mode: "no-cors"}).then(() => done("sent"), error => done(String(error)));
"""

# Reads the status and the code of an answer, or says that the browser hides it. The header needs a preflight.
LOOK = """
const [url, method, done] = arguments;
fetch(url, {method, headers: {"Starling-Timeout": "5s"}}).then(
  answer => done(`${answer.status} ${answer.headers.get("Starling-Error")}`), () => done("hidden"));
"""


# Reads a key, and gives the error.
READ = """
const [node, done] = arguments;
import("starling")
  .then(({Client}) => new Client(node, {timeout: "1s"}).json("carts").get("grace"))
  .then(done, error => done(error.message));
"""

TABS, WRITES = 4, 6
# Begins to write keys. The outcome includes the client's log of failed attempts.
WRITE = """
const said = [];
const say = text => said.push(text);
window.outcome = import("starling").then(({Client}) => {
  const jobs = new Client("/", {log: {warn: say, debug: say}}).json("jobs");
  return Promise.all(Array.from({length: arguments[0]}, (_, job) => jobs.put(`${job}`, job)));
}).then(() => said, error => [...said, error.message]);
"""


class Site(SimpleHTTPRequestHandler):
    """The server of the page: not a node."""

    page = ""
    writes = 0

    def do_GET(self) -> None:
        """Sends the page, or a file of the package."""
        if self.path != "/":
            return super().do_GET()
        body = self.page.encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        return None

    def do_PUT(self) -> None:
        """Fakes a slow write, so that the last queued write waits longer than one attempt's timeout."""
        self.rfile.read(int(self.headers["Content-Length"]))
        Site.writes += 1
        time.sleep(0.5)
        self.send_response(204)
        self.end_headers()

    def translate_path(self, path: str) -> str:
        """The package is where npm would have put it, and the live page where the clone has it."""
        self.directory = str(ROOT)
        if path.startswith((LIVE_PAGE, "/clients/typescript/dist/")):
            return super().translate_path(path)
        return str(CLIENT / path.removeprefix(PACKAGE)) if path.startswith(PACKAGE) else os.devnull

    def log_message(self, format: str, *args: object) -> None:
        """Disables logging."""


def page_of_the_readme(base_port: int) -> str:
    """The example, with the ports of this check's cluster."""
    readme = (CLIENT / "README.md").read_text()
    examples = re.findall(r"```html\n(.*?)```", readme, re.DOTALL)
    example = next(text for text in examples if "localhost:7070" in text)
    return re.sub(
        r"localhost:70(\d)0", lambda port: f"localhost:{base_port + 10 * (int(port[1]) - 7)}", example
    )


def check(browser: Browser, site_port: int, node: str) -> None:
    """The site has two origins: only the one that is named `localhost` is let in."""
    browser.driver.set_script_timeout(20)
    browser.driver.get(f"http://localhost:{site_port}/")
    for count in (1, 2):
        browser.driver.find_element("tag name", "button").click()
        browser.wait_for("output", f"{count} tea")
    look = browser.driver.execute_async_script
    assert (said := look(LOOK, f"{node}/v1/kv/carts/none", "GET")) == "404 not-found", said
    assert (said := look(LOOK, f"{node}/v1/kv/.carts/none", "PUT")) == "400 invalid-bucket", said
    assert not (complaints := [text for text in browser.complaints() if " 40" not in text]), complaints
    print("a page of an origin in cors.origins works, and reads errors too")
    browser.driver.get(f"http://127.0.0.1:{site_port}/")
    assert (said := look(LOOK, f"{node}/v1/kv/carts/grace", "GET")) == "hidden", said
    assert (said := look(LOOK, f"{node}/v1/kv/carts/grace", "DELETE")) == "hidden", said
    before = refused(node)
    assert (said := look(FORGE, f"{node}/v1/repair?accept_loss=true")) == "sent", said
    assert refused(node) == before + 1, "the page has begun a repair"
    print("a page of another origin changes nothing")
    assert "cors.origins" in (said := look(READ, node)), said
    print("the client's error names the setting")


def check_tabs(browser: Browser, site_port: int) -> None:
    """A browser has six connections to a host for all tabs. No write loses its time while it waits."""
    driver = browser.driver
    tabs = []
    for _ in range(TABS):
        driver.switch_to.new_window("tab")
        driver.get(f"http://localhost:{site_port}/")
        tabs.append(driver.current_window_handle)
    for tab in tabs:
        driver.switch_to.window(tab)
        browser.run(WRITE, WRITES)
    for tab in tabs:
        driver.switch_to.window(tab)
        assert not (said := driver.execute_async_script("outcome.then(arguments[0])")), said
    assert Site.writes == TABS * WRITES, Site.writes
    print("tabs share the connections to a slow server")


def check_live_page(browser: Browser, site_port: int, nodes: list[str], kill: Callable[[], object]) -> None:
    """The live page shows what its reader and others write, also after a node has died."""

    def send(method: str, path: str, body: bytes = b"") -> None:
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(nodes[-1] + path, body, headers, method=method)
        urllib.request.urlopen(request, timeout=60).close()

    send("PATCH", "/v1/buckets/shopping", b'{"changes": true}')
    send("PUT", "/v1/kv/shopping/bread")
    browser.driver.get(f"http://localhost:{site_port}{LIVE_PAGE}?nodes={','.join(nodes)}")
    browser.wait_for("ul", "bread")
    browser.driver.find_element("tag name", "input").send_keys("milk\n")
    browser.wait_for("ul", "milk")
    kill()
    send("PUT", "/v1/kv/shopping/tea")
    send("DELETE", "/v1/kv/shopping/bread")
    browser.wait("the new list", lambda: browser.text("ul").split() == ["milk", "Bought", "tea", "Bought"])
    print("the live page follows its bucket while a node dies")


def refused(node: str) -> int:
    """How many changes by foreign pages the node has refused."""
    with urllib.request.urlopen(f"{node}/metrics", timeout=20) as answer:
        metrics = answer.read().decode()
    counts = re.findall(r'^starling_requests_total.*"foreign-origin"} (\d+)$', metrics, re.MULTILINE)
    return sum(map(int, counts))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base-port", type=int, default=17670, help="of the cluster (%(default)s)")
    base_port = parser.parse_args().base_port
    site_port = base_port + 10 * NODES
    Site.page = page_of_the_readme(base_port)
    site = ThreadingHTTPServer(("127.0.0.1", site_port), Site)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory(prefix="starling-origins-") as folder:
        cluster = Cluster(folder, base_port)
        cluster.environment["STARLING_CORS_ORIGINS"] = f"http://localhost:{site_port}"
        browser = Browser()
        try:
            cluster.run("up", str(NODES))
            check(browser, site_port, f"http://localhost:{base_port}")
            check_tabs(browser, site_port)
            nodes = [f"http://localhost:{base_port + 10 * node}" for node in range(NODES)]
            check_live_page(browser, site_port, nodes, partial(cluster.run, "kill", "1"))
        finally:
            browser.close()
            cluster.run("down")
            site.shutdown()


if __name__ == "__main__":
    main()
