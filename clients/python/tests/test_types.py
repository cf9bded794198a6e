"""Type checkers know what a value is, and where there may be none."""

import inspect
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import NoneType
from typing import get_args

import pytest

import starling

# Each checker has to find a mistake in the lines that end in `# wrong`, and in no other.
PROGRAM = """
import asyncio
from typing import Any, assert_type

import starling

type Job = dict[str, str]
db = starling.Client("http://localhost:7070")

# Without a default there may be no value.
jobs: starling.Bucket[Job, None] = db.json("jobs")
print(jobs.get("7").value["owner"])  # wrong
assert_type(jobs.get("7").value, Job | None)
assert_type([job.value for job in jobs.get_many(["7"])], list[Job | None])
assert_type([job.value for job in jobs.list()], list[Job])
assert_type([job.value for job in jobs.page()], list[Job])
typed_as_with_a_default: starling.Bucket[Job] = db.json("jobs")  # wrong

# Testing the entry narrows the type.
job = jobs.get("7")
if job:
    assert_type(job.value, Job)
else:
    job = jobs.create("7", {"owner": "me"})
assert_type(job.value, Job)


def take(job: starling.Draft[Job | None]) -> None:
    job.value["owner"] = "me"  # wrong
    job.value = {"owner": "me"}


jobs.update("7", take)

# With a default there is always a value.
carts: starling.Bucket[Job] = db.json("carts", default={})
assert_type(carts.get("ada").value, Job)
entry: starling.Entry[Job] = carts.get("ada")


def add(cart: starling.Draft[Job]) -> None:
    cart.value["tea"] = "2"


carts.update("ada", add)
jobs.update("7", add)  # wrong


# An entry also fits a wider type. A draft does not, because its value is written back.
def widen(entry: starling.Entry[Job], draft: starling.Draft[Job]) -> None:
    wider_entry: starling.Entry[Job | None] = entry
    wider_draft: starling.Draft[Job | None] = draft  # wrong


# The other kinds of buckets.
assert_type(db.text("notes").get("a").value, str | None)
assert_type(db.text("notes", default="").get("a").value, str)
assert_type(db.bytes("images").get("a").value, bytes | None)
assert_type(db.bytes("images", default=b"").get("a").value, bytes)
db.json("any").get("a").value["owner"]  # wrong
assert_type(db.json("any", default={}).get("a").value, Any)
db.text("notes").put("a", None)  # wrong
db.text("notes").touch("a", 1800)


async def main() -> None:
    db = starling.AsyncClient("http://localhost:7070")
    jobs: starling.AsyncBucket[Job, None] = db.json("jobs")
    print((await jobs.get("7")).value["owner"])  # wrong
    job = await jobs.get("7")
    if job:
        assert_type(job.value, Job)
    assert_type([job.value for job in await jobs.get_many(["7"])], list[Job | None])
    assert_type([job.value async for job in jobs.list()], list[Job])
    carts: starling.AsyncBucket[Job] = db.json("carts", default={})
    assert_type((await carts.get("ada")).value, Job)


asyncio.run(main())
"""


@pytest.mark.parametrize("command", ["mypy --strict --no-error-summary", "pyright"])
def test_type_checkers_find_the_mistakes_and_nothing_else(command: str, tmp_path: Path) -> None:
    checker, *options = command.split()
    pytest.importorskip(checker)
    if checker == "pyright" and shutil.which("node") is None:
        pytest.skip("pyright needs Node.js")
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    # In this folder, mypy has its cache.
    found = subprocess.run(
        [sys.executable, "-m", checker, *options, program],
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        cwd=Path(__file__).parents[1],
    )
    mistakes = {int(line) for line in re.findall(r"program\.py:(\d+):.* error: ", found.stdout)}
    expected = {at for at, line in enumerate(PROGRAM.splitlines(), start=1) if line.endswith("# wrong")}
    assert mistakes == expected, found.stdout + found.stderr


def test_types_can_be_written_with_and_without_a_default() -> None:
    assert get_args(starling.Bucket[int])[0] is int
    assert get_args(starling.Bucket[int, None]) == (int, NoneType)
    assert get_args(starling.Entry[int]) == (int,)


@pytest.mark.parametrize("name", starling.__all__)
def test_public_annotations_can_be_evaluated(name):
    # `inspect.signature` evaluates them, and so do frameworks that inject dependencies.
    for kind in getattr(starling, name).__mro__:
        inspect.get_annotations(kind)
        for _, method in inspect.getmembers(kind, inspect.isfunction):
            inspect.signature(method)
