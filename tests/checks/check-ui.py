"""Looks at the page /ui in a real browser, while its cluster is well, lacks a node, is at risk, and changes.

The cluster is one of its own, of five nodes, and is gone afterwards; a gate before it asks for a token.
With --node it is another one, which asks by itself: then only that is looked at. Needs Debian's packages
chromium and chromium-driver, and selenium.
"""

import argparse
import shutil
import tempfile
import threading
import time
from pathlib import Path

from browser import Browser
from data_check import DataCheck
from gate import PREFIX, Gate
from object_check import ObjectCheck
from selenium.webdriver.common.keys import Keys
from token_check import TokenCheck
from ui_cluster import Cluster


class Clients:
    """Some traffic, while the check runs."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self) -> None:
        """Writes and reads a key again and again; what fails while nodes are down is left."""
        number = 0
        while not self.is_over.wait(0.02):
            number += 1
            path = f"/v1/kv/visits/{number % 500}"
            try:
                self.cluster.ask("PUT", path, str(number))
                self.cluster.ask("GET", path)
                self.cluster.ask("GET", path)
            except OSError:
                time.sleep(0.02)

    def stop(self) -> None:
        """Ends the traffic."""
        self.is_over.set()
        self.thread.join()


class Check:
    """Checks the page while nodes fail and join."""

    def __init__(self, browser: Browser, cluster: Cluster, pictures: Path | None) -> None:
        self.browser = browser
        self.cluster = cluster
        self.pictures = pictures
        self.started = time.monotonic()

    def say(self, text: str) -> None:
        """Says how far the check is."""
        print(f"{time.monotonic() - self.started:5.0f} s  {text}", flush=True)

    def situation(self, name: str, sentence: str, *, is_dark: bool = False) -> None:
        """Checks what holds in every situation, on a desk and on a phone, by day and by night."""
        browser = self.browser
        browser.wait_for("#say", sentence, 60)
        # Read at once: some situations pass by themselves.
        heading, title = browser.run("return [document.querySelector('#say').textContent, document.title]")
        assert title.endswith(heading), f"the title is {title!r}, and the heading {heading!r}"
        self.say(heading)
        has_grid = "return document.querySelector('#map path')?.checkVisibility() ?? false"
        browser.wait("grid only during trouble", lambda: browser.run(has_grid) == (name != "all-well"))
        browser.check_looks(name, self.pictures, is_dark=is_dark)
        assert not self.pictures or sentence in browser.text("#say"), f"{name} ended before its picture"

    def is_calm(self) -> None:
        """The heading is said aloud whenever it is touched: nothing touches it while its words stay."""
        browser = self.browser
        browser.run(
            "window.touched = 0; new MutationObserver(() => { window.touched += 1; })"
            ".observe(document.querySelector('#say'), {childList: true, subtree: true, characterData: true})"
        )
        times = {browser.text("#who")}

        def has_asked_again() -> bool:
            times.add(browser.text("#who"))
            return len(times) > 3

        browser.wait("newer answers", has_asked_again)
        assert browser.run("return window.touched") == 0

    def find(self, path: str) -> None:
        """Opens a key."""
        self.browser.run("location.hash = arguments[0]", path)
        self.browser.wait_for("#view-title", path.split("/")[1])

    def changing_key(self) -> None:
        """The key that is shown follows its writes, its deletion and its expiry."""
        browser, cluster = self.browser, self.cluster
        self.find("notes/live")
        browser.wait_for("#summary", "has no value")
        for text in ("first", "second"):
            cluster.ask("PUT", "/v1/kv/notes/live", text)
            browser.wait_for("#versions pre", text)
        cluster.ask("DELETE", "/v1/kv/notes/live")
        browser.wait_for("#summary", "has no value")
        cluster.ask("PUT", "/v1/kv/notes/live", "third")
        browser.wait_for("#versions pre", "third")
        cluster.ask("PUT", "/v1/kv/notes/live?ttl=1s", "brief")
        browser.wait_for("#summary", "has no value")
        self.say("The page follows a key.")

    def exact_key(self) -> None:
        """A key of an exact bucket is shown with its leader and its revision."""
        self.cluster.ask("PUT", "/v1/buckets/stock", '{"exact": true}', Content_Type="application/json")
        self.cluster.ask("PUT", "/v1/kv/stock/tea", "3")
        self.find("stock/tea")
        self.browser.wait_for("#summary", "has one value")
        self.browser.wait_for("#replicas", "leader")
        self.browser.wait_for("#versions", "revision ")

    def fetches(self) -> int:
        """How often the page has asked for a value since it was opened."""
        urls = self.browser.run("return performance.getEntriesByType('resource').map(entry => entry.name)")
        return sum("/v1/kv64/" in url and "?wait=" not in url for url in urls)

    def large_value(self) -> None:
        """Of a large value the beginning is shown, and it is not fetched again when a node goes or comes."""
        browser, cluster = self.browser, self.cluster
        browser.driver.get(cluster.url(1, "/ui"))
        browser.run("performance.setResourceTimingBufferSize(10000)")
        cluster.ask("PUT", "/v1/kv/films/reel", "frame " * 1_300_000, Content_Type="text/plain")
        self.find("films/reel")
        browser.wait_for("#summary", "has one value")
        assert "7.8 MB" in browser.text("#versions"), browser.text("#versions")
        assert len(browser.text("#versions pre")) < 3000
        cluster.run("kill", "5")
        browser.wait_for("#say", "Start node-5 again.", 60)
        cluster.run("restart", "5")
        browser.wait_for("#say", "Nothing to do.", 60)
        assert self.fetches() == 1, f"the value was fetched {self.fetches()} times"
        self.say("A large value is shown, and fetched once.")

    def tab_to(self, name: str) -> None:
        """Presses Tab until something has the focus, and checks that the focus can be seen on the way."""
        seen = []
        for _ in range(60):
            self.browser.press(Keys.TAB)
            seen.append(self.browser.focused())
            style = "return getComputedStyle(document.activeElement).outlineStyle"
            assert not seen[-1] or self.browser.run(style) != "none", f"nothing shows the focus on {seen[-1]}"
            if seen[-1].startswith(name):
                return
        raise AssertionError(f"Tab does not lead to {name!r}, only to {seen}")

    def siblings_by_keyboard(self) -> None:
        """Finds a key with two values, with the keyboard alone."""
        browser, cluster = self.browser, self.cluster
        for name in ("Countess of Lovelace", "Ada Lovelace"):
            headers = {"Starling_Context": "none", "Content_Type": "text/x-name", "Starling_Meta_by": "check"}
            cluster.ask("PUT", "/v1/kv/users/ada", name, **headers)
        browser.driver.get(cluster.url(1, "/ui"))
        browser.wait_for("#say", "All data is safe.")
        browser.wait_for("#buckets", "users")
        self.tab_to("users")
        browser.press(Keys.ENTER)
        browser.wait_for("#view", "2 siblings")
        self.tab_to("ada")
        browser.press(Keys.ENTER)
        browser.wait_for("#summary", "has 2 siblings")
        browser.check_looks("siblings", self.pictures)
        browser.click("starling")

    def grid_by_keyboard(self) -> None:
        """Chooses a partition with the arrow keys."""
        self.tab_to("Partitions, those with the fewest copies first")
        self.browser.press(Keys.ARROW_DOWN, Keys.ARROW_RIGHT)
        self.browser.wait_for("#chosen", "Partition ")

    def keep_one(self) -> None:
        """Chooses between siblings with the keyboard alone: once with second thoughts, then for good."""
        browser, cluster = self.browser, self.cluster
        self.find("users/ada")
        browser.wait_for("#summary", "has 2 siblings")
        self.tab_to("Keep this one: Ada Lovelace")
        browser.press(Keys.ENTER)
        browser.wait_for("#question", "users/ada")
        browser.press(Keys.ESCAPE)
        assert browser.focused() == "Keep this one: Ada Lovelace"
        browser.press(Keys.ENTER)
        self.tab_to("Keep it")
        browser.press(Keys.ENTER)
        browser.wait_for("#summary", "has one value")
        assert browser.text("#versions pre") == "Ada Lovelace"
        assert all(fact in browser.text("#versions") for fact in ("text/x-name", "by: check"))
        assert cluster.ask("GET", "/v1/kv/users/ada") == "Ada Lovelace"

    def dead_node(self) -> None:
        """The page outlives its node: it says so, and leads to the others."""
        browser = self.browser
        self.cluster.run("kill", "1")
        browser.wait_for("#say", "Not known. node-1 does not respond: open another node.")
        browser.driver.find_element("css selector", "#more a").click()
        browser.wait_for("#who", "as node-2 sees it")
        browser.wait_for("#say", "Start node-1 again.", 60)

    def token(self) -> None:
        """Looks at the page through a gate that asks for a token, under a path of its own."""
        port = self.cluster.base_port + 5
        gate = Gate(port, self.cluster.base_port)
        try:
            TokenCheck(
                self.browser, f"http://127.0.0.1:{port}{PREFIX}/ui/", gate.token, gate.weak_token
            ).all()
        finally:
            gate.close()
        self.say("The page asks for a token, and works with it.")
        self.browser.driver.get(self.cluster.url(1, "/ui#users/ada"))
        self.browser.wait_for("#summary", "has 2 siblings")

    def all(self) -> None:
        """Goes through all situations."""
        cluster = self.cluster
        self.siblings_by_keyboard()
        self.situation("all-well", "All data is safe. Nothing to do.")
        self.token()
        self.is_calm()
        self.large_value()
        browser = self.browser
        browser.click("starling")
        browser.wait_for("#buckets", "books")
        cluster.run("kill", "4")
        self.situation("node-down", "All data is safe. Start node-4 again.", is_dark=True)
        self.grid_by_keyboard()
        cluster.run("kill", "2")
        self.situation("at-risk", "Data is at risk. Start node-2 or node-4 now.")
        cluster.run("restart", "2")
        cluster.run("restart", "4")
        self.browser.wait_for("#say", "Nothing to do.", 60)
        change = cluster.begin("add")
        self.situation("change", "All data is safe. node-6 is joining, nothing to do.")
        self.keep_one()
        assert change.wait() == 0, "node-6 was not taken in"
        self.changing_key()
        self.exact_key()
        # The browser itself notes each refusal, and each 404 of a key.
        noted = self.browser.complaints()
        complaints = [
            text for text in noted if " 503 " not in text and not ("/kv64/" in text and " 404 " in text)
        ]
        assert not complaints, complaints
        self.dead_node()
        self.say("all is well")


def check_single_node(browser: Browser, cluster: Cluster) -> None:
    """Looks at a cluster of one node, which has all the copies that it can have."""
    cluster.run("up", "1")
    try:
        browser.driver.get(cluster.url(1, "/ui"))
        browser.wait_for("#legend", "with 1 of 1 copies up")
        assert "refused" not in browser.text("#legend")
        assert "Each is kept on 1 node." in browser.text("#ring-about")
        assert not (complaints := browser.complaints()), complaints
    finally:
        # The page would go on asking.
        browser.driver.get("about:blank")
        cluster.run("down")


def check_data(browser: Browser, cluster: Cluster, pictures: Path | None) -> None:
    """Checks the views of buckets and keys, on nodes that enforce tokens."""
    try:
        cluster.start_with_tokens()
        DataCheck(browser, cluster, pictures).all()
        ObjectCheck(browser, cluster, pictures).all()
    finally:
        browser.driver.get("about:blank")
        cluster.run("down")


def check_sites(browser: Browser, cluster: Cluster, pictures: Path | None) -> None:
    """Checks the card for sites while the other site dies, returns, has faults and stops sharing."""
    fra = Path(cluster.environment["CLUSTER_DIR"], "fra/node-1")
    try:
        cluster.run("up", "1", "--sites", "fra,nyc")
        # The ports count on, so the second node is that of nyc.
        browser.driver.get(cluster.url(2, "/ui"))
        browser.wait_for("#sites", "demo from fra: following", 60)
        browser.wait_for("#sites", "demo to fra: following", 60)
        cluster.run("--site", "fra", "kill", "1")
        browser.wait_for("#sites", "demo from fra: failing", 60)
        browser.wait_for("#sites", "demo to fra: unknown", 60)
        browser.check_looks("sites", pictures)
        shutil.copytree(fra / "data", fra / "snapshot")
        # Only the node that restarts gets this setting.
        cluster.environment["STARLING_CLOCK_SHIFT_FILE"] = str(fra / "clock")
        cluster.run("--site", "fra", "restart", "1")
        browser.wait_for("#sites", "demo from fra: following", 60)
        check_site_clock(browser, fra / "clock")
        check_site_rollback(browser, cluster, fra, pictures)
        cluster.send_json("PUT", "/v1/buckets/demo", sites=[])
        browser.wait_for("#sites", "does not share this bucket", 60)
        assert not (complaints := browser.complaints()), complaints
    finally:
        browser.driver.get("about:blank")
        cluster.run("down")


def check_site_clock(browser: Browser, shift_file: Path) -> None:
    """Puts the clock of fra ten minutes ahead, and corrects it."""
    shift_file.write_text("600000")
    browser.wait_for("#sites", "The clock of fra is 10 min ahead of this site's", 60)
    shift_file.unlink()
    browser.wait("correct clock", lambda: "clock" not in browser.text("#sites"))


def check_site_rollback(browser: Browser, cluster: Cluster, fra: Path, pictures: Path | None) -> None:
    """Restores the node of fra from its snapshot, looks at both sites, and rejoins."""
    cluster.run("--site", "fra", "kill", "1")
    shutil.rmtree(fra / "data")
    (fra / "snapshot").rename(fra / "data")
    cluster.run("--site", "fra", "restart", "1")
    browser.wait_for("#sites", "fra was restored from older copies", 60)
    browser.wait_for("#sites", "starling site rejoin at fra", 60)
    browser.check_looks("site-rolled-back", pictures)
    browser.driver.get(cluster.url(1, "/ui"))
    browser.wait_for("#sites", "This site was restored from older copies", 60)
    cluster.send("POST", "/v1/cluster/rejoin")
    browser.driver.get(cluster.url(2, "/ui"))
    browser.wait_for("#sites", "demo from fra: following", 60)
    assert "restored" not in browser.text("#sites")


def check_node(node: str, token_file: Path, weak_token_file: Path | None) -> None:
    """Looks at the page of a node that asks for a token."""
    token = token_file.read_text().strip()
    weak_token = weak_token_file.read_text().strip() if weak_token_file else None
    browser = Browser()
    try:
        TokenCheck(browser, f"{node.rstrip('/')}/ui", token, weak_token).all()
    finally:
        browser.close()
    print("the page asks for a token, and works with it")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base-port", type=int, default=17570, help="of the cluster (%(default)s)")
    parser.add_argument("--pictures", type=Path, metavar="DIR", help="write pictures there")
    parser.add_argument("--node", metavar="URL", help="a node that asks for a token")
    parser.add_argument(
        "--token-file", type=Path, metavar="FILE", help="a token for it that may do everything"
    )
    parser.add_argument("--weak-token-file", type=Path, metavar="FILE", help="one that may not read keys")
    arguments = parser.parse_args()
    if arguments.node:
        if not arguments.token_file:
            parser.error("--node needs --token-file")
        return check_node(arguments.node, arguments.token_file, arguments.weak_token_file)
    if arguments.pictures:
        arguments.pictures.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="starling-ui-") as folder:
        cluster = Cluster(folder, arguments.base_port)
        browser = Browser()
        try:
            check_single_node(browser, Cluster(f"{folder}/single", arguments.base_port + 70))
            check_sites(browser, Cluster(f"{folder}/sites", arguments.base_port + 60), arguments.pictures)
            check_data(browser, Cluster(f"{folder}/data", arguments.base_port + 60), arguments.pictures)
            cluster.run("up", "5")
            for start in range(0, 5000, 500):
                cluster.write_many(start, 500)
            clients = Clients(cluster)
            Check(browser, cluster, arguments.pictures).all()
            clients.stop()
        finally:
            browser.close()
            cluster.run("down")


if __name__ == "__main__":
    main()
