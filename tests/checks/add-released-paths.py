#!/usr/bin/env python3
"""Adds the public paths of a release to tests/released_paths.rs. It never removes a path.

It reads the sources from git, and relies on the layout of rustfmt, so it compiles nothing. It leaves out the
items that are `#[doc(hidden)]`, or need the feature `sim`.
"""

import argparse
import re
import subprocess
import textwrap
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIST = ROOT / "tests/released_paths.rs"

COMMENT = re.compile(r"^ *//.*\n", re.MULTILINE)
# An item begins in the first column. Its further lines are indented, or close a bracket.
ITEM = re.compile(r"^((?:#\[(?s:.*?)\]\n)*)(\w.*\n(?:[ })\]].*\n|\n)*)", re.MULTILINE)
DEFINITION = re.compile(r"(?:const |async )*(?:fn|struct|enum|trait|type|const|static) (\w+)")
LEFT_OUT = re.compile(r'doc\(hidden\)|cfg\((any\()?(test|feature = "sim"|, )+\)')

type RustPath = tuple[str, ...]


@cache
def read(commit: str, file: str) -> str:
    """Returns a file without its comments. A missing file is empty."""
    shown = subprocess.run(["git", "show", f"{commit}:{file}"], cwd=ROOT, capture_output=True, text=True)
    return COMMENT.sub("", shown.stdout)


def imports(item: str) -> Iterator[tuple[str, RustPath]]:
    """Yields each name and path of an item such as `use a::{self, b as c};`."""
    tree = item.partition("use ")[2]
    prefixes: list[RustPath] = [()]
    for text, alias, end in re.findall(r"([\w:*]*)(?: as (\w+))?\s*([{},;])", tree):
        path = prefixes[-1] + tuple(part for part in text.split("::") if part not in ("", "self"))
        if end == "{":
            prefixes.append(path)
        elif text:
            yield alias or path[-1], path
        if end == "}":
            prefixes.pop()


@dataclass
class Module:
    """A module of the workspace at one commit."""

    commit: str
    folder: str
    source: str
    parent: Module | None = None

    def child(self, name: str) -> Module | None:
        """Returns the module that this module declares or imports under a name."""
        for _, item in ITEM.findall(self.source):
            item = re.sub(r"^pub(\(.*?\))? ", "", item)
            if re.match(rf"mod {name}\b", item):
                folder = f"{self.folder}/{name}"
                inline = textwrap.dedent(item.partition("{\n")[2].rpartition("}")[0])
                source = inline or read(self.commit, f"{folder}.rs") or read(self.commit, f"{folder}/mod.rs")
                if not source:
                    raise SystemExit(f"can't find the source of the module {folder}")
                return Module(self.commit, folder, source, self)
            path = dict(imports(item)).get(name) if item.startswith("use ") else None
            if path and path[0] != name and (module := self.resolve(path)):
                return module
        return None

    def resolve(self, path: RustPath) -> Module | None:
        """Returns `None` if the path names no module of the workspace."""
        if not path:
            return self
        if path[0] == "crate":
            return self.parent.resolve(path) if self.parent else self.resolve(path[1:])
        first = self.parent if path[0] == "super" else crate(self.commit, path[0]) or self.child(path[0])
        return first.resolve(path[1:]) if first else None

    def public_paths(self) -> Iterator[RustPath]:
        for attributes, item in ITEM.findall(self.source):
            if LEFT_OUT.search(attributes):
                continue
            if item.startswith("pub use "):
                for name, path in imports(item):
                    yield from self.exported(name, path)
            elif module := re.match(r"pub mod (\w+)", item):
                yield from self.exported(module[1], (module[1],))
            elif item.startswith("pub ") and (definition := DEFINITION.match(item, len("pub "))):
                yield (definition[1],)
            elif defined := re.match(r"as_text!\(\s*(\w+)", item):
                yield (defined[1],)
            elif re.match(r"pub |(?!macro_rules|display_as_in_json)[\w:]+!", item):
                raise SystemExit(f"{self.folder}: add a rule for the names that this item defines:\n{item}")

    def exported(self, name: str, path: RustPath) -> Iterator[RustPath]:
        """Yields the paths that `pub use PATH as NAME` makes public."""
        if name == "*":
            if not (module := self.resolve(path[:-1])):
                raise SystemExit(f"{self.folder}: can't list {'::'.join(path)}")
            yield from module.public_paths()
        elif module := self.resolve(path):
            yield (name, "self")
            yield from ((name, *inner) for inner in module.public_paths())
        else:
            yield (name,)


@cache
def crate(commit: str, name: str) -> Module | None:
    if not name.startswith("starling_"):
        return None
    dependencies = tomllib.loads(read(commit, "Cargo.toml"))["workspace"]["dependencies"]
    folder = dependencies[name.replace("_", "-")]["path"]
    return Module(commit, folder, read(commit, f"{folder}/lib.rs"))


def extended(listed: str, paths: Iterator[RustPath]) -> str:
    """Returns the body of an `import!` with these paths added."""
    modules: defaultdict[RustPath, set[str]] = defaultdict(set)
    for module, names in re.findall(r"([\w:]+)::\{(.*?)\};", listed, re.DOTALL):
        modules[tuple(module.split("::"))].update(re.findall(r"\w+", names))
    for path in paths:
        modules[path[:-1]].add(path[-1])
    lines = []
    for path, items in sorted(modules.items()):
        line = f"{'::'.join(path)}::{{{', '.join(sorted(items - {'self'})) or 'self'}}};"
        lines += textwrap.wrap(line, 120, initial_indent=" " * 4, subsequent_indent=" " * 8)
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit or tag of a release, 0.4.0 or later")
    commit = parser.parse_args().commit
    root = Module(commit, "src", read(commit, "src/lib.rs"))
    if "pub use starling_" not in root.source:
        parser.error(f"{commit} is not a commit of release 0.4.0 or later")
    head, opening, rest = LIST.read_text().partition("\nimport! {\n")
    listed, closing, tail = rest.partition("\n}\n")
    LIST.write_text(head + opening + extended(listed, root.public_paths()) + closing + tail)


if __name__ == "__main__":
    main()
