"""Checks the book that scripts/book.py has built in a folder: its links, anchors, pictures and order."""

import re
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.append(value)


def broken_links(book: Path, pages: dict[Path, Page]) -> Iterator[str]:
    for file, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            if not target.is_file() or not target.is_relative_to(book):
                yield f"{file.relative_to(book)}: {link} is not in the book"
            elif url.fragment and (target not in pages or unquote(url.fragment) not in pages[target].anchors):
                yield f"{file.relative_to(book)}: {link} names no section"


def wrong_contents(chapters: list[str]) -> Iterator[str]:
    index = (ROOT / "docs/README.md").read_text("utf-8")
    for file in (ROOT / "docs").rglob("*.md"):
        name = file.relative_to(ROOT / "docs")
        if name != Path("README.md") and f"]({name})" not in index:
            yield f"docs/README.md does not list {name}"
    table = (ROOT / "README.md").read_text("utf-8").partition("\n## Pages\n")[2]
    rows = "\n".join(line for line in table.splitlines() if line.startswith("|"))
    in_readme = [f"{name}.html" for name in re.findall(r"\]\(([^)#]+)\.md", rows)]
    if not in_readme or in_readme != [chapter for chapter in chapters if chapter in in_readme]:
        yield 'the table "Pages" of README.md is not in the order of docs/README.md'


def main() -> None:
    book = Path(sys.argv[1]).resolve()
    pages = {file: Page(file) for file in book.rglob("*.html")}
    chapters = pages[book / "toc.html"].links
    sys.exit("\n".join([*broken_links(book, pages), *wrong_contents(chapters)]) or None)


if __name__ == "__main__":
    main()
