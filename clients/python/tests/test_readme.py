"""Runs the code blocks of the README and of the guide in order."""

import contextlib
import io
import re
from pathlib import Path

import pytest

from .cluster import Cluster
from .test_packaging import PACKAGE, assert_installs, pip

ROOT = Path(__file__).parents[3]
README = (ROOT / "clients" / "python" / "README.md").read_text()
GUIDE = (ROOT / "docs" / "guide.md").read_text()
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
BLOCKS = BLOCK.findall(README)


def test_all_blocks_are_known() -> None:
    # The block in `py` needs TLS, so `test_network` runs it.
    assert {language for language, _ in BLOCKS} == {"bash", "py", "python", "text"}


@pytest.mark.cluster
@pytest.mark.parametrize("page", [README, GUIDE], ids=["readme", "guide"])
def test_python_blocks_print_what_follows_them(cluster: Cluster, page: str) -> None:
    blocks = BLOCK.findall(page)
    names: dict[str, object] = {}
    for index, (language, code) in enumerate(blocks):
        if language != "python":
            continue
        for number, url in enumerate(cluster.urls):
            code = code.replace(f"http://localhost:{7070 + 10 * number}", url)
        # Machines that run tests may be slow.
        code = re.sub(r'(Client\("[^"]*")', r"\1, timeout=60", code)
        printed = io.StringIO()
        with contextlib.redirect_stdout(printed):
            exec(compile(code, f"block {index}", "exec"), names)
        following = blocks[index + 1] if index + 1 < len(blocks) else ("", "")
        assert printed.getvalue() == (following[1] if following[0] == "text" else ""), code


def test_the_command_installs_the_client_outside_of_the_checkout(tmp_path: Path) -> None:
    (commands,) = [code for language, code in BLOCKS if language == "bash"]
    *command, pattern = commands.splitlines()[-1].split()
    assert command == ["pip", "install"]
    pip("wheel", PACKAGE, cwd=tmp_path)
    (wheel,) = tmp_path.glob(pattern)
    assert_installs(wheel, tmp_path)
