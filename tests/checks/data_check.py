"""Checks that the page /ui finds, shows and changes data, and never damages it."""

import base64
import json
from pathlib import Path

from browser import Browser
from selenium.webdriver.common.keys import Keys
from ui_cluster import Cluster

HOSTILE = '<svg xmlns="http://www.w3.org/2000/svg" onload="top.ran=1"><script>top.ran=1</script></svg>'
GIF = base64.b64decode("R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7")
BUCKETS: dict[str, dict[str, object]] = {
    "sales": {"exact": True, "indexes": {"by-status": {"fields": ["/status", "/total"]}}},
    "sessions": {"resolve": "lww", "ttl": "30m", "limits": {"requests_per_second": 5000}},
    "carts": {"documents": True, "limits": {"stored_bytes": 10**9}},
    "books": {"changes": True},
}

# The node applies the next write, but the page gets no response.
LOSE_RESPONSE = """
const real = fetch;
window.fetch = async (url, options) => {
  const response = await real(url, options);
  if (!options.body || url === "v1/batch") return response;
  window.fetch = real;
  throw new TypeError("lost");
};
"""

# Adds 10,000 buckets to each list, and counts the lists.
MANY_BUCKETS = """
const real = fetch;
window.lists = 0;
window.fetch = async (url, options) => {
  const response = await real(url, options);
  if (url.split("?")[0] !== "v1/buckets") return response;
  window.lists += 1;
  const list = await response.json();
  for (let number = 0; number < 10000; number++) list.buckets[`tenant-${number}`] = {ttl: "1d"};
  return Response.json(list);
};
"""

BAR_VALUES = """
return import("./ui/verdict.mjs").then(({showVerdict, ISOLATED}) => arguments[0].map(([phase, done]) => {
  showVerdict(ISOLATED, {transition: {to_layout: 9, phase, partitions_done: done, partitions_total: 8}});
  return document.querySelector("progress").value;
}));
"""


class DataCheck:
    """A small shop, and a user who works on its data."""

    def __init__(self, browser: Browser, cluster: Cluster, pictures: Path | None) -> None:
        self.browser = browser
        self.cluster = cluster
        self.pictures = pictures
        self.page = cluster.url(1, "/ui")

    def put(self, path: str, value: str, **headers: str) -> None:
        self.cluster.ask("PUT", f"/v1/kv/{path}", value, **{"Content_Type": "application/json", **headers})

    def get(self, path: str) -> str:
        return self.cluster.ask("GET", f"/v1/kv/{path}")

    def open(self, route: str) -> None:
        """Opens a view. The old one is removed first, so that no later wait can match it."""
        script = "document.querySelector('#view').replaceChildren();"
        self.browser.run(
            script + "return import('./ui/route.mjs').then(it => it.go(arguments[0]))", f"#{route}"
        )

    def type_into(self, field: str, text: str) -> None:
        script = "const it = document.getElementById(arguments[0]); return it?.checkVisibility() && it"
        self.browser.wait(f"field {field}", lambda: self.browser.run(script, field))
        self.browser.run(script, field).send_keys(text, Keys.ENTER)

    def edit(self, old: str, new: str) -> None:
        """Opens the editor, and types over a word."""
        self.browser.click("Edit")
        script = (
            "const at = draft.value.indexOf(arguments[0]); draft.setSelectionRange(at, at + arguments[1])"
        )
        self.browser.run(script, old, len(old))
        self.browser.press(new)

    def save(self, label: str = "Save") -> None:
        self.browser.click(label)
        self.browser.wait("closed editor", lambda: not self.browser.count("#draft"))

    def fill_shop(self) -> None:
        for name, properties in BUCKETS.items():
            self.cluster.send_json("PUT", f"/v1/buckets/{name}", **properties)
        for number, name in enumerate(("Ada", "Alan", "Grace", "Edsger", "Barbara", "Donald")):
            order = {"customer": name, "status": ("open", "paid")[number % 2], "total": 12.5 + 7 * number}
            self.put(f"sales/order/{1040 + number}?ttl=90d", json.dumps({**order, "items": ["tea", "cups"]}))
            for bucket in ("sessions", "carts", "notes"):
                self.put(f"{bucket}/{name.lower()}/1", '{"tea":1}')
        self.cluster.write_many(0, 130)
        self.cluster.ask("POST", "/v1/backups")

    def newcomer_changes_an_order(self) -> None:
        browser = self.browser
        browser.wait_for("#buckets", "notes")
        browser.wait_for("#buckets", "leader node-")
        browser.wait_for("#busiest", "admin-token")
        browser.wait_for("#backup", "The last backup ended")
        if self.pictures:
            browser.wait_for("#requests", "/s")
        browser.check_looks("buckets", self.pictures)
        for text, key in [("1045", "order/1045"), ("Order 1043", "order/1043")]:
            self.type_into("path", text)
            browser.wait_for("#view", key)
            browser.run("document.getElementById('path').value = ''")
        self.type_into("path", "purchase #1044")
        browser.wait_for("#summary", "Nothing was found.")
        browser.click("Search for “1044”")
        browser.wait_for("#view", "order/1044")
        browser.run("document.getElementById('path').value = ''")
        self.type_into("path", "order")
        browser.wait_for("#view", "order/1042")
        browser.wait_for("#summary", "Searched 5 buckets")
        browser.check_looks("search", self.pictures)
        browser.click("order/1042")
        browser.wait_for("#versions", '\n  "customer": "Grace",\n')
        browser.check_looks("key", self.pictures)
        self.edit("open", "paid")
        self.save()
        assert json.loads(self.get("sales/order/1042"))["status"] == "paid"

    def lists_and_queries_are_in_the_url(self) -> None:
        browser = self.browser
        browser.click("order/")
        browser.wait_for("#summary", "6 keys.")
        browser.check_looks("keys", self.pictures)
        browser.click("Index by-status")
        self.type_into("equal0", "paid")
        browser.wait_for("#summary", "4 keys.")
        self.type_into("start", "30")
        browser.wait_for("#summary", "2 keys.")
        browser.check_looks("query", self.pictures, is_dark=True)
        browser.driver.back()
        browser.driver.refresh()
        browser.wait_for("#summary", "4 keys.")
        self.open("books/")
        browser.wait_for("#total", "130 keys in all.")
        browser.click("Show more")
        browser.wait_for("#summary", "130 keys,")

    def edits_keep_all_other_bytes(self) -> None:
        values = {
            "notes/..?ttl=1h": '{"z":12345678901234567891,"1":1.10,"z":"\\u00e9 \\" ,:{","s":"old","e":[]}',
            "notes/../%FF%3F%25": "\ufeffone\r\nold \r\n",
            "sales/spaced?ttl=1h": '\ufeff{"a": [1e400, -0], "s": "old"}\r\n',
            "sessions/odd?ttl=none": '{\n\t"s" :  "old" }\n',
        }
        for target, value in values.items():
            path = target.split("?")[0]
            self.put(
                target, value, Content_Type="text/x-own", Starling_Meta_By="Zoë".encode().decode("latin1")
            )
            _, before = self.cluster.send("GET", f"/v1/kv/{path}")
            self.open(path)
            self.edit("old", "new")
            self.save()
            body, after = self.cluster.send("GET", f"/v1/kv/{path}")
            assert body.decode() == value.replace("old", "new"), body
            for name in ("Content-Type", "Starling-Meta-By", "Starling-Expires"):
                assert after[name] == before[name], (path, name, after[name])
        for data, encoding in ((b"a\r\nb\n", ""), (b"caf\xe9", ""), (b"no gzip", "gzip")):
            self.cluster.send("PUT", "/v1/kv64/notes/_w", data, Content_Encoding=encoding)
            self.open("notes/")
            self.browser.click("%FF")
            self.browser.click("Edit")
            self.browser.wait_for(".problem", "can't edit this value safely")

    def writes_never_replace_unseen_values(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/contested"
        self.put(path, '{"by":"first"}')
        self.open(path)
        self.edit("first", "me")
        # The space keeps an exact bucket from merging fields.
        self.put(path, '{"by": "second"}')
        browser.wait_for("#editor", "The key has changed")
        assert browser.focused() == "Value"
        if bucket == "notes":
            browser.check_looks("conflict", self.pictures)
        browser.click("Save anyway")
        browser.wait_for("#quote", "second")
        self.put(path, '{"by": "third"}')
        browser.wait_for("#versions", "third")
        browser.click("Replace it")
        browser.click("Save anyway")
        assert self.get(path) == '{"by": "third"}'
        self.save("Replace it")
        browser.wait_for("#versions", '"me"')

    def deletions_never_remove_unseen_values(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/contested"
        self.put(path, '{"by":"me"}')
        self.open(path)
        browser.click("Delete")
        self.put(path, '{"by":"fourth"}')
        browser.wait_for("#versions", "fourth")
        browser.click("Delete it")
        browser.wait_for(".problem", "Nothing was written")
        browser.click("Delete")
        browser.click("Delete it")
        browser.wait_for("#summary", "has no value")

    def lost_response_is_retried_once(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/retried"
        self.put(path, '{"by":"first"}')
        self.open(path)
        self.edit("first", "me")
        browser.run(LOSE_RESPONSE)
        browser.click("Save")
        browser.wait_for("#editor", "may or may not be saved")
        assert self.get(path) == '{"by":"me"}'
        self.put(path, '{"by":"later"}')
        browser.click(bucket)
        browser.click("retried")
        self.save()
        assert self.get(path) == '{"by":"later"}'

    def an_edit_merges_siblings(self) -> None:
        for name in ("tea", "cups"):
            self.put("notes/split?ttl=1h", f'["{name}"]', Starling_Context="none")
        self.open("notes/split")
        self.edit("[", '["milk",')
        self.save()
        body, headers = self.cluster.send("GET", "/v1/kv/notes/split")
        assert body.startswith(b'["milk","') and headers["Starling-Expires"], body

    def stored_markup_never_runs(self) -> None:
        browser = self.browser
        for kind in ("text/html", "image/svg+xml", "image/png"):
            self.put("notes/hostile", HOSTILE, Content_Type=kind)
            self.open("notes/hostile")
            browser.wait_for("#versions pre", HOSTILE)
        browser.run("URL.createObjectURL = blob => { window.saved = blob.type; return null; }")
        browser.click("Download")
        assert browser.run("return [window.saved, window.ran]") == ["application/octet-stream", None]
        self.cluster.send("PUT", "/v1/kv/notes/hostile", GIF, Content_Type="image/gif")
        browser.wait("picture", lambda: browser.count("#versions canvas"))

    def live_view_is_bounded(self) -> None:
        browser = self.browser

        def followers() -> object:
            return json.loads(self.cluster.ask("GET", "/v1/top"))["followers"]

        self.open("books/?view=live")
        browser.wait("follower", lambda: followers() == {"books": 1})
        self.cluster.write_many(200, 4)
        self.cluster.ask("DELETE", "/v1/kv/books/book-1")
        browser.wait_for("#view", "deleted or expired")
        browser.check_looks("live", self.pictures)
        self.cluster.write_many(300, 95)
        browser.wait("full table", lambda: browser.count("#view tbody tr") >= 100)
        self.put("books/latest", "1")
        browser.wait_for("#view tbody", "latest")
        assert browser.count("#view tbody tr") == 100
        self.open("notes/?view=live")
        browser.wait_for("#summary", "--changes true")
        browser.wait("end of the follower", lambda: followers() == {})

    def bar_never_goes_back(self) -> None:
        reports = [
            ("prepare", 6),
            ("prepare", 2),
            ("prepare", 8),
            ("switch", 0),
            ("switch", 4),
            ("finish", 0),
        ]
        values = self.browser.run(BAR_VALUES, reports)
        assert values == sorted(values) and values[0] < values[-1], values

    def many_buckets_are_filtered_and_not_polled(self) -> None:
        browser = self.browser
        browser.click("starling")
        browser.wait_for("#buckets", "notes")
        browser.run(MANY_BUCKETS)
        browser.click("Show 100")
        assert browser.count("#buckets tbody tr") == 100
        self.type_into("buckets-filter", "Tenant-999")
        browser.wait_for("#buckets", "Showing 11 of 11 matching")
        browser.check_looks("many-buckets", self.pictures)
        lists = browser.run("return window.lists")
        self.cluster.send_json("PUT", "/v1/buckets/newest", ttl="7d")
        self.open("newest/")
        browser.wait_for("#view", "ttl 7d")
        browser.click("starling")
        self.type_into("buckets-filter", Keys.BACKSPACE * 10 + "newest")
        browser.wait_for("#buckets", "Showing 0 of 0 matching")
        polled = browser.text("#who")
        browser.wait("next poll", lambda: browser.text("#who") != polled)
        assert browser.run("return window.lists") == lists
        browser.click("Reload the list")
        browser.wait_for("#buckets", "ttl 7d")
        self.cluster.ask("DELETE", "/v1/buckets/newest")
        browser.driver.refresh()
        browser.wait_for("#buckets", "notes")

    def narrow_token_sees_its_keys(self, **scope: str) -> None:
        browser = self.browser
        made = self.cluster.send_json(
            "POST", "/v1/tokens", name="ada", rights=["read"], buckets=["notes"], **scope
        )
        browser.click("starling")
        browser.click("Forget the token")
        browser.wait_for("#say", "asks for a token")
        self.type_into("token", json.loads(made)["secret"])
        browser.wait_for("#buckets", "This token may read")
        assert browser.count("#buckets tbody tr") == 1
        browser.check_looks("tenant", self.pictures)
        browser.click("notes")
        browser.wait_for("#view", "ada/1")
        assert "New key" not in browser.text(".tabs")
        browser.click("ada/1")
        browser.wait_for("#summary", "This token can't change it")
        assert browser.text("#versions .actions") == "Download"

    def no_script_has_failed(self) -> None:
        # The browser logs every error response.
        errors = [text for text in self.browser.complaints() if "Failed to load resource" not in text]
        assert not errors, errors

    def all(self) -> None:
        self.fill_shop()
        self.browser.driver.get(self.page)
        self.type_into("token", self.cluster.token)
        self.newcomer_changes_an_order()
        self.lists_and_queries_are_in_the_url()
        self.edits_keep_all_other_bytes()
        for bucket in ("notes", "sessions", "sales", "carts"):
            if bucket != "carts":
                self.writes_never_replace_unseen_values(bucket)
            self.deletions_never_remove_unseen_values(bucket)
            self.lost_response_is_retried_once(bucket)
        self.an_edit_merges_siblings()
        self.stored_markup_never_runs()
        self.bar_never_goes_back()
        self.live_view_is_bounded()
        self.many_buckets_are_filtered_and_not_polled()
        self.narrow_token_sees_its_keys()
        self.narrow_token_sees_its_keys(prefix="ada/")
        self.no_script_has_failed()
        print("The page finds, shows and changes data.", flush=True)
