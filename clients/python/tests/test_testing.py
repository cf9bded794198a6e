"""The fixtures for the tests of an application."""

import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from starling.testing import Node

from .test_readme import BLOCK, GUIDE

EVERY_KIND = """
import pytest

KINDS = {"plain": {}, "lww": {"resolve": "lww"}, "documents": {"documents": True}, "exact": {"exact": True}}

@pytest.mark.parametrize("run", range(3))
def test_buckets_are_empty_and_keep_their_properties(starling_db, run):
    for name, properties in KINDS.items():
        bucket = starling_db.json(name)
        if run == 0 and properties:
            bucket.configure(**properties)
        assert list(bucket.keys()) == []
        bucket.create("a", {"n": 1})
    assert starling_db.json("exact").increment("a", "/n") == 2
    assert starling_db.json("documents").increment("b", "/n") == 1
"""


@pytest.fixture
def binary() -> str:
    if "CLUSTER_BINARY" not in os.environ:
        pytest.skip("CLUSTER_BINARY names no starling binary")
    return os.environ["CLUSTER_BINARY"]


@pytest.mark.cluster
def test_each_test_gets_empty_buckets(binary: str, tmp_path: Path) -> None:
    (example,) = [code for language, code in BLOCK.findall(GUIDE) if language == "py"]
    (tmp_path / "test_guide.py").write_text(example)
    (tmp_path / "test_kinds.py").write_text(EVERY_KIND)
    environment = {**os.environ, "STARLING_BINARY": binary, "STARLING_INITIAL_NODES": "wrong"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert "4 passed" in done.stdout, done.stdout


@pytest.mark.cluster
def test_a_node_ends_with_its_program(binary: str) -> None:
    program = "import sys, starling.testing; print(starling.testing.Node(sys.argv[1]).url)"
    url = urlsplit(subprocess.check_output([sys.executable, "-c", program, binary], text=True).strip())
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((url.hostname, url.port or 0))


@pytest.mark.cluster
def test_a_killed_program_leaves_no_node_and_no_folder(binary: str, tmp_path: Path) -> None:
    program = (
        "import os, sys, starling.testing\n"
        "print(starling.testing.Node(sys.argv[1]).url, flush=True)\n"
        "os.kill(os.getpid(), 9)"
    )
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    done = subprocess.run([sys.executable, "-c", program, binary], env=environment, capture_output=True)
    url = urlsplit(done.stdout.decode().strip())
    end = time.monotonic() + 60
    while any(tmp_path.iterdir()):
        assert time.monotonic() < end
        time.sleep(0.05)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((url.hostname, url.port or 0))


def test_a_missing_or_failing_program_is_explained() -> None:
    with pytest.raises(FileNotFoundError, match="STARLING_BINARY"):
        Node("/nowhere/starling")
    with pytest.raises(RuntimeError, match=r"has not started:\n.*server"):
        Node(sys.executable)
