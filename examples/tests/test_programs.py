"""Each program prints what docs/patterns.md or docs/changes.md shows."""

from __future__ import annotations

import re
import subprocess
import sys
from functools import partial
from importlib import import_module
from pathlib import Path

import cache
import pytest
import starling
from cluster import Cluster
from conftest import TIMEOUT_SECONDS

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "docs" / "patterns.md", ROOT / "docs" / "changes.md"]
SHOWN = dict(
    re.findall(
        r"^```bash\n\./scripts/example\.sh (\w+)\n```\n```text\n(.*?)^```$",
        "".join(page.read_text(encoding="utf-8") for page in PAGES),
        re.MULTILINE | re.DOTALL,
    )
)


def test_programs_run_on_the_oldest_python_that_the_client_takes() -> None:
    project = (ROOT / "clients" / "python" / "pyproject.toml").read_text(encoding="utf-8")
    (oldest,) = re.findall(r'^requires-python = ">=(.*)"$', project, re.MULTILINE)
    options = f"-vvv --no-tips --violations --eval-annotations --feature union-types --target={oldest}-"
    files = map(str, (ROOT / "examples").glob("*.py"))
    found = subprocess.run(
        [sys.executable, "-c", "import vermin; vermin.main()", *options.split(), *files],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert found.returncode == 0, found.stdout + found.stderr


def test_all_patterns_are_shown() -> None:
    assert {*SHOWN} == {
        "accounts",
        "cache",
        "cart",
        "consumer",
        "counter",
        "events",
        "leases",
        "lock",
        "names",
        "outbox",
        "relay",
        "saga",
        "search",
        "stock",
        "transfer",
    }


@pytest.mark.parametrize("name", SHOWN)
def test_program_prints_what_the_page_shows(
    name: str, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    program = import_module(name)
    monkeypatch.setattr(sys, "argv", [name, *cluster.urls])
    monkeypatch.setattr(starling, "Client", partial(starling.Client, timeout=TIMEOUT_SECONDS))
    monkeypatch.setattr(cache, "PATIENCE_SECONDS", TIMEOUT_SECONDS)
    program.main()
    assert capsys.readouterr().out == SHOWN[name]
