"""Checks that the page /ui saves JSON objects field by field, lists them as columns, and creates keys."""

import json

from data_check import LOSE_RESPONSE, DataCheck

BUCKETS: dict[str, dict[str, object]] = {
    "issues": {"documents": True, "indexes": {"by-assignee": {"fields": ["/assignee"]}}},
    "posts": {"documents": True},
    "stock": {"exact": True},
    "drafts": {"ttl": "1h"},
}
TITLES = (
    "Login fails after a password reset",
    "Dark mode",
    "The export of a large project runs out of memory when attachments are included and the disk is slow",
    "Typo on the pricing page",
)

# Just before each of the page's next writes, another client sends a request for the same key.
INTERFERE = """
let [times, method, body] = arguments;
const real = (window.realFetch ??= fetch);
window.writes = [];
window.fetch = async (url, options) => {
  if (options.body && url.startsWith("v1/kv64/")) {
    writes.push({method: options.method, body: new TextDecoder().decode(options.body), ...options.headers});
    const headers = {Authorization: options.headers.Authorization};
    if (times-- > 0) await real(url.split("?")[0], {method, headers, body});
  }
  return real(url, options);
};
"""
VOTE = '{"increment": {"/votes": 1}}'

ROWS = """
const texts = row => [...row.cells].map(cell => cell.textContent);
return [...document.querySelectorAll(".keys tr")].map(texts);
"""


class ObjectCheck(DataCheck):
    """An issue tracker, and a user who corrects its data while others change it."""

    def post(self, path: str, **edit: object) -> None:
        self.cluster.send_json("POST", f"/v1/kv/{path}", **edit)

    def begin(self, path: str, stored: str, draft: str) -> None:
        """Stores a value, and changes its text in the editor."""
        self.put(f"{path}?ttl=1h", stored)
        self.open(path)
        self.browser.click("Edit")
        self.write(draft)
        self.interfere(0)

    def write(self, draft: str) -> None:
        self.browser.wait("editor", lambda: self.browser.count("#draft"))
        self.browser.run("draft.value = arguments[0]", draft)

    def interfere(self, times: int, method: str = "POST", body: str | None = VOTE) -> None:
        self.browser.run(INTERFERE, times, method, body)

    def writes(self) -> list[dict[str, str]]:
        return list(self.browser.run("return writes"))

    def only_changed_fields_are_sent(self, bucket: str) -> None:
        path = f"{bucket}/fields"
        stored = (
            '{"":1,"a/b":{"keep":1.10,"m~n":1},"big":12345678901234567891,"old":1,"tags":["x","y"],"votes":0}'
        )
        draft = (
            '{"": 2, "a/b": {"keep": 1.10, "m~n": 2.50}, "big": 12345678901234567892, "tags": ["y", "z"],'
            ' "votes": 0, "__proto__": {"e": 1e400}}'
        )
        self.begin(path, stored, draft)
        _, before = self.cluster.send("GET", f"/v1/kv/{path}")
        self.interfere(3, body='{"increment": {"/votes": 1, "/a~1b/n": 1}, "add": {"/tags": ["theirs"]}}')
        self.save()
        body, after = self.cluster.send("GET", f"/v1/kv/{path}")
        assert body.decode() == (
            '{"":2,"__proto__":{"e":1e400},"a/b":{"keep":1.10,"m~n":2.50,"n":3},"big":12345678901234567892,'
            '"tags":["y","theirs","z"],"votes":3}'
        ), body
        assert after["Starling-Expires"] == before["Starling-Expires"]
        last = self.writes()[-1]
        assert last["Idempotency-Key"] and last["body"] == (
            '{"add":{"/tags":["z"]},"delete":["/old"],"remove":{"/tags":["x"]},'
            '"set":{"/":2,"/__proto__":{"e":1e400},"/a~1b/m~0n":2.50,"/big":12345678901234567892}}'
        ), last

    def changes_of_the_same_field_need_consent(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/same"
        self.begin(path, '{"title":"first","votes":0}', '{"title":"mine","votes":0}')
        self.interfere(1, body='{"set": {"/title": "second"}, "increment": {"/votes": 1}}')
        browser.click("Save")
        browser.wait_for("#quote", '"second"')
        if bucket == "posts":
            browser.check_looks("field-conflict", self.pictures)
        self.post(path, set={"/title": "third"})
        browser.click("Replace them")
        browser.wait_for("#quote", '"third"')
        browser.click("Cancel")
        assert self.get(path) == '{"title":"third","votes":1}'
        browser.click("Save")
        self.save("Replace them")
        assert self.get(path) == '{"title":"mine","votes":1}'

    def other_overlaps_need_consent_too(self) -> None:
        cases = (
            ('{"a":{"b":1}}', '{"a":{"b":2}}', "{}"),
            ('{"a":{"n":1}}', "{}", '{"a":{"n":2}}'),
            ('{"a":[1,2]}', '{"a":[2,1]}', '{"a":[1,2,3]}'),
            ('{"a":[1,2]}', '{"a":[1,2,2]}', '{"a":[1,2,3]}'),
            ('{"a":[{"n":1}]}', '{"a":[{"n":2}]}', '{"a":[{"n":3}]}'),
        )
        for stored, mine, theirs in cases:
            self.begin("posts/overlap", stored, mine)
            self.put("posts/overlap", theirs)
            self.browser.click("Save")
            self.save("Replace them")
            assert self.get("posts/overlap") == mine

    def hot_counter_goes_on_or_is_reset(self) -> None:
        browser, path = self.browser, "posts/hot"
        self.begin(path, '{"title":"Helo","votes":0}', '{"title":"Hello","votes":0}')
        self.interfere(1000)
        browser.click("Save")
        browser.wait_for("#question", "changes too often")
        self.save("Save them")
        assert json.loads(self.get(path)) == {"title": "Hello", "votes": len(self.writes())}
        self.begin(path, '{"votes":50}', '{"votes":0}')
        self.interfere(1000)
        browser.click("Save")
        browser.wait_for("#quote", "51")
        self.post(path, increment={"/votes": 1})
        browser.click("Replace them")
        browser.wait_for("#question", "keep changing")
        self.save("Replace them")
        assert self.get(path) == '{"votes":0}'

    def more_fields_than_an_edit_takes(self, bucket: str) -> None:
        def document(value: int, votes: int) -> str:
            fields = {f"f{number:03}": value for number in range(101)}
            return json.dumps({**fields, "votes": votes}, separators=(",", ":"))

        self.begin(f"{bucket}/wide", document(1, 0), document(2, 0))
        self.interfere(2)
        self.save()
        assert self.get(f"{bucket}/wide") == document(2, 2)

    def deleted_key_is_not_revived(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/gone"
        self.begin(path, '{"a":1,"b":1}', '{"a":2,"b":1}')
        self.interfere(1, "DELETE", None)
        browser.click("Save")
        browser.wait_for("#editor", "was deleted")
        assert not json.loads(self.cluster.ask("GET", f"/v1/keys/{bucket}?prefix=gone"))["keys"]
        browser.click("Save anyway")
        self.save("Replace it")
        assert self.get(path) == '{"a":2,"b":1}'

    def draft_may_change_after_a_lost_response(self, bucket: str) -> None:
        browser, path = self.browser, f"{bucket}/doubt"
        self.begin(path, '{"a":1,"b":1,"tags":[]}', '{"a":2,"b":2,"tags":["x"]}')
        browser.run(LOSE_RESPONSE)
        browser.click("Save")
        browser.wait_for("#editor", "may or may not be saved")
        self.post(path, increment={"/votes": 1})
        self.write('{"a":3,"b":1,"tags":["y"]}')
        self.save()
        assert self.get(path) == '{"a":3,"b":1,"tags":["y"],"votes":1}'

    def late_conflict_keeps_the_doubt(self) -> None:
        browser = self.browser
        self.begin("drafts/doubt", '{"a":1}', '{"a":2}')
        browser.run("window.fetch = (url, it) => it.body ? Promise.reject() : realFetch(url, it)")
        browser.click("Save")
        browser.wait_for("#editor", "may or may not be saved")
        self.put("drafts/doubt", '{"a":3}')
        self.interfere(0)
        browser.click("Save")
        browser.wait_for("#editor", "perhaps by your earlier attempt")
        browser.click("Cancel")
        browser.click("Discard it")

    def create(self, bucket: str, key: str) -> None:
        self.interfere(0)
        self.open(f"{bucket}/")
        self.browser.click("New key")
        self.type_into("name", key)

    def new_key_never_replaces_a_value(self, bucket: str) -> None:
        browser, value = self.browser, '{"n":12345678901234567891}'
        self.create(bucket, "new/a?b")
        self.write(value)
        if bucket == "posts":
            browser.check_looks("new-key", self.pictures)
        browser.run(LOSE_RESPONSE)
        browser.click("Create")
        browser.wait_for("#editor", "may or may not be saved")
        self.save("Create")
        body, headers = self.cluster.send("GET", f"/v1/kv/{bucket}/new/a%3Fb")
        assert (body.decode(), headers["Content-Type"]) == (value, "application/json")
        assert bool(headers["Starling-Expires"]) == (bucket == "drafts")
        self.create(bucket, "new/a?b")
        browser.wait_for(".problem", "exists already")
        assert not browser.count("#draft")

        self.open(f"{bucket}/raced")
        browser.click("Create this key")
        self.write('{"by":"me"}')
        self.interfere(1, "PUT", '{"by":"them"}')
        for attempts in (1, 2):
            browser.click("Create")
            browser.wait_for("#editor", "Somebody else has created")
            browser.wait_for("#versions", "them")
            assert len(self.writes()) == attempts
        assert self.get(f"{bucket}/raced") == '{"by":"them"}'
        browser.click("Cancel")
        browser.click("Discard it")

    def rows(self) -> dict[str, dict[str, str]]:
        """The cells of the list, by key and column."""
        columns, *rows = self.browser.run(ROWS)
        return {row[0]: dict(zip(columns, row, strict=False)) for row in rows}

    def fields_are_columns(self) -> None:
        for number, title in enumerate(TITLES):
            issue = {
                "assignee": ("ada", "grace")[number % 2],
                "author": {"name": "Alan", "team": "web"},
                "body": "Steps to reproduce: open the page, and wait. " * 50 * (number + 1),
                "open": number != 1,
                "tags": ["bug", "ui", "urgent"][:number],
                "title": title,
                "votes": 7 * number,
            }
            self.put(f"issues/acme/{101 + number}", json.dumps(issue))
        self.open("issues/")
        self.browser.wait_for(".keys", TITLES[3])
        row = self.rows()["acme/103"]
        assert list(row)[:3] == ["Key", "title", "assignee"], row
        shown = [row[name] for name in ("title", "author", "tags", "votes")]
        assert shown == [TITLES[2], "name: Alan, team: web", "bug, ui", "14"], row
        self.browser.check_looks("columns", self.pictures)
        self.open("issues/?index=by-assignee&equal0=grace")
        self.browser.wait_for(".keys", TITLES[3])
        assert [row["title"] for row in self.rows().values()] == [TITLES[1], TITLES[3]]

        many = {f"field{number}": "x" * 40 for number in range(12)}
        self.put("mixed/digits", '{"Size":12345678901234567891,"s":"42","<b>":"<i>"}')
        self.put("mixed/many", json.dumps({"Size": 1.5, **many}))
        self.put("mixed/text", "plain text", Content_Type="text/plain")
        self.open("mixed/")
        self.browser.wait_for(".keys", "plain text")
        rows = self.browser.run(ROWS)
        assert rows[1][:4] == ["digits", "12345678901234567891", '"42"', "<i>"], rows
        assert self.rows()["many"]["Other fields"].startswith("field5: x"), rows
        self.browser.check_looks("mixed-columns", self.pictures, is_dark=True)

    def list_appears_under_a_rate_limit(self) -> None:
        browser = self.browser
        writes = [{"method": "PUT", "bucket": "slow", "key": f"k{n}", "json": {"n": n}} for n in range(150)]
        self.cluster.send_json("POST", "/v1/batch", operations=writes)
        self.cluster.send_json("PATCH", "/v1/buckets/slow", limits={"requests_per_second": 10})

        def has_values(least: int) -> bool:
            rows = self.rows() if browser.count(".keys tr") else {}
            return len(rows) >= least and all(key == f"k{row.get('n')}" for key, row in rows.items())

        self.open("slow/")
        browser.wait("keys with their values", lambda: has_values(1))
        first = len(self.rows())
        browser.click("Show more")
        browser.wait("more keys with their values", lambda: has_values(first + 1))
        self.cluster.send_json("PATCH", "/v1/buckets/slow", limits={"requests_per_second": 100})
        browser.click("Count all")
        browser.wait_for("#total", "150 keys in all.")

    def query_shows_its_hint(self) -> None:
        self.open("issues/?index=by-assignee&equal0=null")
        self.browser.wait_for("#summary", "No keys found.")
        self.browser.wait_for("#hint", "null")
        self.browser.check_looks("hint", self.pictures)

    def all(self) -> None:
        for name, properties in BUCKETS.items():
            self.cluster.send_json("PUT", f"/v1/buckets/{name}", **properties)
        self.browser.click("Forget the token")
        self.browser.wait_for("#say", "asks for a token")
        self.type_into("token", self.cluster.token)
        self.browser.wait_for("#who", "cluster ")
        for bucket in ("posts", "stock"):
            self.only_changed_fields_are_sent(bucket)
            self.changes_of_the_same_field_need_consent(bucket)
            self.more_fields_than_an_edit_takes(bucket)
            self.deleted_key_is_not_revived(bucket)
            self.draft_may_change_after_a_lost_response(bucket)
        self.late_conflict_keeps_the_doubt()
        self.other_overlaps_need_consent_too()
        self.hot_counter_goes_on_or_is_reset()
        for bucket in ("posts", "stock", "drafts"):
            self.new_key_never_replaces_a_value(bucket)
        self.fields_are_columns()
        self.list_appears_under_a_rate_limit()
        self.query_shows_its_hint()
        self.no_script_has_failed()
        print("The page merges fields, creates keys, and lists objects as columns.", flush=True)
