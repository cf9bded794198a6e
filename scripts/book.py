#!/usr/bin/env python3
"""Builds the manual as a book with search, in the order of docs/README.md. Needs mdBook 0.5."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
INDEX = "docs/README.md"
# Matches code too, so that brackets in code are not taken for links.
LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|\]\((?!\w+:)(?P<file>[^)#\s]+)", re.MULTILINE | re.DOTALL)
PICTURES = (".png", ".svg")


def resolve(page: str, link: str) -> str:
    return os.path.normpath(Path(page).parent / link)


def page_of(file: str) -> str:
    return file if file.endswith((".md", *PICTURES)) else f"{file}.md"


def stage(file: str, source: Path, staged: set[str]) -> None:
    """Copies a file and all that it links to. Code becomes a page, because browsers would download it."""
    if file in staged:
        return
    if not (ROOT / file).is_file():
        sys.exit(f"error: a page links to {file}, which is not a file")
    staged.add(file)
    copy = source / page_of(file)
    copy.parent.mkdir(parents=True, exist_ok=True)

    def follow(link: re.Match[str]) -> str:
        if not link["file"]:
            return link[0]
        stage(resolve(file, link["file"]), source, staged)
        return f"]({page_of(link['file'])}"

    if file.endswith(PICTURES):
        shutil.copy(ROOT / file, copy)
    elif file.endswith(".md"):
        copy.write_text(LINK.sub(follow, (ROOT / file).read_text("utf-8")), "utf-8")
    else:
        code = (ROOT / file).read_text("utf-8")
        copy.write_text(f"# {file}\n\n````{Path(file).suffix[1:] or 'text'}\n{code}````\n", "utf-8")


def summary(staged: set[str]) -> str:
    """Returns mdBook's table of contents: the index, and then the files that it does not list."""
    lines = ["# Summary"]
    unlisted = {file for file in staged if not file.endswith(PICTURES)}
    for line in (ROOT / INDEX).read_text("utf-8").splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        elif item := re.fullmatch(r"( *- \[.*\])\((.*)\)", line):
            file = resolve(INDEX, item[2])
            unlisted.remove(file)
            lines.append(f"{item[1]}({file})")
    lines.append("\n# Linked files\n")
    lines += [f"- [{file}]({page_of(file)})" for file in sorted(unlisted)]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", nargs="?", type=Path, default=ROOT / "target/book", help="(target/book)")
    folder = parser.parse_args().folder.resolve()
    if not shutil.which("mdbook"):
        sys.exit("error: mdbook is missing; install it from conda-forge, or run: cargo install mdbook")
    is_free = not folder.exists() or (folder.is_dir() and not any(folder.iterdir()))
    if not is_free and not (folder / "docs/guide.html").exists():
        sys.exit(f"error: mdBook would delete all files in {folder}; name a new or empty folder")
    with tempfile.TemporaryDirectory() as work:
        source = Path(work, "src")
        staged: set[str] = set()
        stage(INDEX, source, staged)
        (source / "SUMMARY.md").write_text(summary(staged), "utf-8")
        shutil.copytree(ROOT / "docs/book", work, dirs_exist_ok=True)
        if subprocess.call(["mdbook", "build", work, "--dest-dir", folder]) != 0:
            sys.exit(1)
    print(f"Open {folder / 'index.html'}")


if __name__ == "__main__":
    main()
