"""The package's installation outside the checkout."""

import shutil
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).parents[1]


def run(*command: str | Path, cwd: Path) -> str:
    return subprocess.check_output(command, cwd=cwd, stdin=subprocess.DEVNULL, text=True)


def pip(*arguments: str | Path, cwd: Path) -> None:
    run(sys.executable, "-m", "pip", *arguments, "--quiet", "--no-deps", cwd=cwd)


def assert_installs(source: str | Path, folder: Path) -> None:
    """Installs the client into a new folder, and imports it from there."""
    target = folder / "installed"
    pip("install", "--target", target, source, cwd=folder)
    assert (target / "starling" / "py.typed").exists()
    assert list(target.glob("starling_client-*.dist-info"))
    found = run(sys.executable, "-c", "import starling; print(starling.__file__)", cwd=target)
    assert Path(found.strip()).parent.samefile(target / "starling")


def test_it_installs_from_a_wheel(tmp_path: Path) -> None:
    pip("wheel", PACKAGE, cwd=tmp_path)
    (wheel,) = tmp_path.glob("starling_client-*.whl")
    assert_installs(wheel, tmp_path)


def test_it_installs_from_a_git_address(tmp_path: Path) -> None:
    # A repository of its own, so that changes count before they are committed.
    repository = tmp_path / "repository"
    shutil.copytree(PACKAGE, repository / "clients" / "python", ignore=shutil.ignore_patterns(".*"))
    git = ("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
    for arguments in (("init", "--quiet"), ("add", "."), ("commit", "--quiet", "--message", "Copy")):
        run(*git, *arguments, cwd=repository)
    assert_installs(f"git+{repository.as_uri()}#subdirectory=clients/python", tmp_path)
