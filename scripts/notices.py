#!/usr/bin/env python3
"""Prints the licence notices of the third-party code in the `starling` binary for this platform."""

import argparse
import html
import json
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

INTRODUCTION = """\
Third-party notices for Starling

The binary `starling` contains the software below. Each entry has the numbers of its licence texts, which
follow the list. The crates are unmodified. Their source is in Rust's package registry, under these names
and versions."""

NOTICE_NAME = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.(rs|py|sh|toml)$)", re.IGNORECASE)
COMMENTS = re.compile(r"/\*.*?\*/|(?:^//[^\n]*\n)+", re.DOTALL | re.MULTILINE)

# These crates also ship code that is not linked, such as Snappy and LZ4's tools, so their notices are listed
# here. A source file stands for the notices in its comments. RocksDB and Zstandard offer the GPL as an
# alternative, which Starling does not use.
BUNDLED = {
    "librocksdb-sys": {
        "RocksDB (Apache-2.0)": ["rocksdb/LICENSE.Apache", "rocksdb/db/c.cc"],
        "LevelDB, in RocksDB": ["rocksdb/LICENSE.leveldb"],
        "xxHash, in RocksDB": ["rocksdb/util/xxhash.h", "rocksdb/util/xxph3.h"],
        "MurmurHash, in RocksDB": ["rocksdb/util/murmurhash.cc"],
        "CRC-32C, in RocksDB": ["rocksdb/util/crc32c.cc"],
    },
    "lz4-sys": {
        "LZ4": ["liblz4/lib/LICENSE"],
        "xxHash, in LZ4": ["liblz4/lib/xxhash.c"],
    },
    "tikv-jemalloc-sys": {"jemalloc": ["jemalloc/COPYING"]},
    "zstd-sys": {
        "Zstandard (BSD-3-Clause)": ["zstd/LICENSE"],
        "xxHash, in Zstandard": ["zstd/lib/common/xxhash.h"],
        "divsufsort, in Zstandard": ["zstd/lib/dictBuilder/divsufsort.c"],
        "decoders of old formats, in Zstandard": [f"zstd/lib/legacy/zstd_v0{n}.c" for n in range(1, 8)],
    },
}

# The standard library has these crates, but Rust's own notices leave them out.
UNLISTED_IN_STD = {
    "addr2line": ["Apache-2.0"],
    "adler2": ["Apache-2.0"],
    "compiler_builtins": ["Apache-2.0", "LLVM-exception", "MIT"],
    "memchr": ["MIT"],
    "miniz_oxide": ["Apache-2.0"],
    "object": ["Apache-2.0"],
}

# A package in the output of `cargo metadata`.
type Crate = dict[str, Any]


class NoticeError(Exception):
    """The notices would be incomplete."""


@dataclass
class Component:
    title: str
    texts: list[str]


def output_of(*command: str) -> str:
    try:
        return subprocess.check_output(command, cwd=ROOT, encoding="utf-8")
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoticeError(f"can't run {command[0]}: {error}") from error


def read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError as error:
        raise NoticeError(f"can't read the notice {path}: {error.strerror}") from error


def linked_crates(host: str) -> list[Crate]:
    # `cargo metadata` alone would also count the features that only tests and build scripts enable.
    options = "--locked --quiet --color never --package starling --edges normal,no-proc-macro --prefix none"
    tree = output_of("cargo", "tree", *options.split())
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    options = f"--locked --quiet --format-version 1 --filter-platform {host}"
    metadata = json.loads(output_of("cargo", "metadata", *options.split()))
    crates = {(crate["name"], crate["version"]): crate for crate in metadata["packages"]}
    return [crates[key] for key in sorted(linked) if crates[key]["id"] not in metadata["workspace_members"]]


def notices_in(path: Path) -> list[str]:
    if path.suffix not in (".c", ".cc", ".h"):
        return [read(path)]
    comments = [text for text in COMMENTS.findall(read(path)) if re.search("Copyright|public domain", text)]
    if not comments:
        raise NoticeError(f"{path} no longer has a notice: correct BUNDLED in scripts/notices.py")
    return comments


def crate_components(crate: Crate, apache: str) -> Iterator[Component]:
    """Yields a crate, and the libraries that it bundles. `apache` is the text of Apache-2.0."""
    folder = Path(crate["manifest_path"]).parent
    name = f"{crate['name']} {crate['version']}"
    licence = crate["license"] or "see its text"
    bundled = BUNDLED.get(crate["name"], {})
    candidates = folder.iterdir() if bundled else folder.rglob("*")
    files = {path for path in candidates if NOTICE_NAME.match(path.name) and path.is_file()}
    if crate["license_file"]:
        files.add(folder / crate["license_file"])
    texts = [text for text in map(read, sorted(files)) if text.strip()]
    if not crate["license_file"] and not any(path.parent == folder for path in files):
        # Unlike MIT, the text of Apache-2.0 names no copyright holder, so any copy of it will do.
        if " AND " in licence or "Apache-2.0" not in re.split(" OR |/", licence):
            texts = []
        else:
            texts.append(apache)
    if not texts:
        raise NoticeError(f"found no licence notice for the crate {name} in {folder}")
    yield Component(f"{name} ({licence})", texts)
    for library, paths in bundled.items():
        yield Component(f"  {library}", [text for path in paths for text in notices_in(folder / path)])


def without_markup(page: str) -> str:
    lines = html.unescape(re.sub("<[^>]*>", "", page)).splitlines()
    return "\n".join(textwrap.fill(line.strip(), 110) for line in lines if line.strip())


def standard_library(docs: Path) -> Iterator[Component]:
    """Yields the standard library, and those of its dependencies that this platform has."""
    own, *dependencies = read(docs / "COPYRIGHT-library.html").split("<h3>")
    own = own.partition('<h2 id="longer-version">Longer version</h2>')[2].partition('<h2 id="out-of-tree')[0]
    if not own or not dependencies:
        raise NoticeError(f"{docs}/COPYRIGHT-library.html has a new format: adapt scripts/notices.py")
    licences = [read(path) for path in sorted(docs.glob("licenses/*.txt")) if path.stem in own]
    version = output_of("rustc", "--version").split()[1]
    yield Component(f"Rust's standard library {version}", [without_markup(own), *licences])
    libraries = Path(output_of("rustc", "--print", "target-libdir").strip())
    for section in dependencies:
        title = without_markup(section.partition("</h3>")[0]).split()[-1]
        name = re.split(r"-\d+\.", title)[0].replace("-", "_")
        if any(libraries.glob(f"lib{name}-*.rlib")):
            texts = [html.unescape(text) for text in re.findall("<pre>(.*?)</pre>", section, re.DOTALL)]
            yield Component(f"  {title}, in the standard library", texts or [without_markup(section)])
    for name, terms in UNLISTED_IN_STD.items():
        texts = [read(docs / f"licenses/{term}.txt") for term in terms]
        yield Component(f"  {name}, in the standard library", texts)


def components() -> Iterator[Component]:
    host = output_of("rustc", "--print", "host-tuple").strip()
    docs = Path(output_of("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    if not (docs / "licenses").is_dir():
        raise NoticeError(f"this Rust has no licence texts in {docs}: use a toolchain from rustup")
    apache = read(docs / "licenses/Apache-2.0.txt")
    for crate in linked_crates(host):
        yield from crate_components(crate, apache)
    yield from standard_library(docs)
    # Each build for Linux has GCC's startup code and libstdc++.
    if "linux" in host:
        yield Component(
            "GCC's runtime, as far as it is linked statically (GPL-3.0-or-later WITH GCC-exception-3.1)",
            [read(docs / "licenses" / name) for name in ("GCC-exception-3.1.txt", "GPL-3.0-or-later.txt")],
        )


def render(components: list[Component]) -> str:
    """Lists the components, and then their texts. Texts that differ only in white space appear once."""
    numbers: dict[str, int] = {}
    entries = []
    sections = []
    for component in components:
        used = set()
        for text in component.texts:
            words = " ".join(text.split())
            if words not in numbers:
                numbers[words] = len(numbers) + 1
                sections.append(f"{f' Text {numbers[words]} ':=^80}\n\n" + text.rstrip().lstrip("\n"))
            used.add(numbers[words])
        entries.append(f"{component.title}: {', '.join(map(str, sorted(used)))}")
    return "\n\n".join([INTRODUCTION, "\n".join(entries), *sections]) + "\n"


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    try:
        sys.stdout.buffer.write(render(list(components())).encode())
    except NoticeError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
