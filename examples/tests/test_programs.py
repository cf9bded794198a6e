"""Each program prints what docs/patterns.md or docs/changes.md shows."""

import re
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
        "".join(page.read_text() for page in PAGES),
        re.MULTILINE | re.DOTALL,
    )
)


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
