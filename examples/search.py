"""A search index in SQLite that follows a bucket of texts.

One transaction stores a page of changes and the position after it. So after a crash the index continues where
it was. After a reset all keys come again, and the index drops the keys that did not come.

Needs: a bucket with the property `changes`.
Gives up: the index is a moment behind the bucket.

    ./scripts/example.sh search
"""

import re
import secrets
import sqlite3
import sys

import starling

# `copy` counts resets. Each key remembers the copy in which it came last.
SCHEMA = """
CREATE TABLE IF NOT EXISTS words (word TEXT, key TEXT, copy INTEGER, PRIMARY KEY (word, key));
CREATE INDEX IF NOT EXISTS words_by_key ON words (key);
CREATE TABLE IF NOT EXISTS progress (position TEXT, copy INTEGER, is_copying INTEGER);
INSERT INTO progress SELECT 'beginning', 0, 0 WHERE NOT EXISTS (SELECT * FROM progress);
"""


def open_articles(db: starling.Client) -> starling.Bucket[str, None]:
    """Of two texts that were written at the same time, the words of both are found."""
    return db.text("articles", merge=lambda a, b: "\n".join(sorted([a, b])))


class Index:
    def __init__(self, articles: starling.Bucket[str, None], file: str, prefix: str = "") -> None:
        self.articles, self.prefix = articles, prefix
        self.sql = sqlite3.connect(file)
        self.sql.executescript(SCHEMA)

    def close(self) -> None:
        self.sql.close()

    def follow(self, *, forever: bool = True) -> None:
        """Keeps the index up to date. Without `forever`, returns once the index has caught up."""
        (position,) = self.sql.execute("SELECT position FROM progress").fetchone()
        for page in self.articles.changes(self.prefix, since=position):
            self.store(page)
            if page.caught_up and not forever:
                return

    def store(self, page: starling.ChangePage[str, None]) -> None:
        with self.sql:
            copy, is_copying = self.sql.execute("SELECT copy, is_copying FROM progress").fetchone()
            if page.reset:
                copy, is_copying = copy + 1, True
            for article in page:
                self._replace(article.key, article.value, copy)
            if is_copying and page.caught_up:
                self.sql.execute("DELETE FROM words WHERE copy < ?", [copy])
                is_copying = False
            progress = [page.next, copy, is_copying]
            self.sql.execute("UPDATE progress SET position = ?, copy = ?, is_copying = ?", progress)

    def _replace(self, key: str, text: str | None, copy: int) -> None:
        self.sql.execute("DELETE FROM words WHERE key = ?", [key])
        words = set(re.findall(r"\w+", (text or "").casefold()))
        self.sql.executemany("INSERT INTO words VALUES (?, ?, ?)", [(word, key, copy) for word in words])

    def find(self, word: str) -> list[str]:
        found = self.sql.execute("SELECT key FROM words WHERE word = ? ORDER BY key", [word.casefold()])
        return [key.removeprefix(self.prefix) for (key,) in found]


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    articles, run = open_articles(starling.Client(nodes)), f"{secrets.token_hex(4)}/"
    articles.configure(changes=True)
    index = Index(articles, ":memory:", prefix=run)

    def show(when: str) -> None:
        index.follow(forever=False)
        print(f"birds {when}:", *index.find("bird"))

    articles.put_many({f"{run}{name}": f"The {name} is a bird." for name in ("bat", "crow", "dodo")})
    show("at first")
    articles.put(f"{run}bat", "The bat is a mammal.")
    show("after a correction")
    articles.configure(changes=False)  # Positions become invalid, as after a long absence of the reader.
    articles.delete(f"{run}dodo")
    articles.configure(changes=True)
    show("after a reset")
    index.close()


if __name__ == "__main__":
    main()
