"""Checks the links between pages, and the pages and sections that errors, alerts and scripts name."""

import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CODE = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\((?!\w+:)([^)\s]+)\)")
MENTION = re.compile(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?")


def prose(page: Path) -> str:
    return CODE.sub("", page.read_text())


@cache
def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_in(file: Path) -> Iterator[str]:
    is_page = file.suffix == ".md"
    for link in LINK.findall(prose(file)) if is_page else MENTION.findall(file.read_text("latin-1")):
        name, _, anchor = link.partition("#")
        target = (file.parent if is_page else ROOT) / name if name else file
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield f"{file.relative_to(ROOT)}: {link} leads nowhere"


def main() -> None:
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    files = [ROOT / name for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")]
    sys.exit("\n".join(line for file in files if file.is_file() for line in broken_in(file)) or None)


if __name__ == "__main__":
    main()
