"""The command line of scripts/chaos.sh. As a program, it only checks the arguments, and prints the help."""

import argparse
import os
import random
import re
import shlex
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from .faults import FAULTS, SITE_FAULTS
from .lab import OLD_NODES, THREADS
from .nodes import settings_from_environment
from .scenarios import SCENARIOS
from .verifier import OWN_OPTIONS

COMMAND = "scripts/chaos.sh"

# After the faults, the cluster has this long to recover and to be judged.
GRACE_SECONDS = 300

DESCRIPTION = f"""\
Starts five nodes, and plays faults while `starling verify` runs. Then it ends the faults, runs the commands
that the status advises, and prints a verdict. It ends at most {GRACE_SECONDS} s after the duration.
Arguments after -- go to `starling verify`, such as: -- --consistency one --expect-fresh"""

ENVIRONMENT = """\
Environment: CLUSTER_BINARY (the release build). Settings in STARLING_ variables go to the nodes.
TOKIO_WORKER_THREADS sets their request threads (4 for odd seeds and half of the scenarios).
Exit codes: 0 sound; 1 an anomaly; 2 wrong usage; 4 not proved; 130 interrupted."""


@dataclass(frozen=True)
class Arguments:
    seed: int
    seconds: int
    faults: list[str]
    scenario: str | None
    keep: Path | None
    for_verify: list[str]
    sites: list[str]
    old_binary: Path | None

    def threads(self) -> str | None:
        """A node's request threads, or None for the default. On two cores that is 1, which hides races."""
        number = list(SCENARIOS).index(self.scenario) if self.scenario else self.seed
        return os.environ.get(THREADS, "4" if number % 2 else None)

    def command(self, faults: list[str]) -> str:
        """The command that repeats a run with these faults."""
        words = [f"{name}={shlex.quote(value)}" for name, value in settings_from_environment().items()]
        if threads := self.threads():
            words.append(f"{THREADS}={shlex.quote(threads)}")
        words.append(COMMAND)
        if self.old_binary:
            words += ["--old-binary", shlex.quote(str(self.old_binary))]
        if self.sites:
            words += ["--sites", ",".join(self.sites)]
        if self.scenario:
            words += ["--scenario", self.scenario]
        else:
            chosen = shorten(faults, bool(self.sites))
            words += ["--seed", str(self.seed), "--duration", f"{self.seconds}s", "--faults", chosen]
        return " ".join(words + (["--", shlex.join(self.for_verify)] if self.for_verify else []))


def groups(has_sites: bool) -> dict[str, list[str]]:
    """Each name that stands for several faults, the largest first."""
    faults = FAULTS | SITE_FAULTS if has_sites else FAULTS
    found = {"all": list(faults)}
    for fault in faults.values():
        found.setdefault(fault.group, []).append(fault.name)
    return found


def shorten(faults: list[str], has_sites: bool) -> str:
    left, words = set(faults), []
    for group, names in groups(has_sites).items():
        if left >= set(names):
            left -= set(names)
            words.append(group)
    return ",".join(words + sorted(left)) or "none"


def parse_faults(text: str, has_sites: bool) -> list[str]:
    known = {"none": [], **groups(has_sites), **{name: [name] for name in groups(has_sites)["all"]}}
    words = [word.strip() for word in text.split(",")]
    for word in words:
        if not has_sites and word in ("sites", *SITE_FAULTS):
            raise argparse.ArgumentTypeError(f"'{word}' needs --sites")
        if word not in known:
            raise argparse.ArgumentTypeError(f"there is no fault '{word}'; choose from: {', '.join(known)}")
    return sorted({name for word in words for name in known[word]})


def parse_sites(text: str) -> list[str]:
    names = text.split(",")
    are_valid = all(re.fullmatch(r"[a-z][a-z0-9-]{0,31}", name) and name != "none" for name in names)
    if not are_valid or not 2 <= len(set(names)) == len(names) <= 8:
        raise argparse.ArgumentTypeError(f"'{text}' is not a list of 2 to 8 different names, such as fra,nyc")
    return names


def parse_seconds(text: str) -> int:
    found = re.fullmatch(r"([0-9]+)([smh]?)", text)
    seconds = int(found[1]) * {"m": 60, "h": 3600}.get(found[2], 1) if found else 0
    if not 1 <= seconds <= 3600:
        raise argparse.ArgumentTypeError(f"'{text}' is not a time from 1s to 1h, such as 90s or 5m")
    return seconds


def parse_binary(text: str) -> Path:
    binary = Path(text).absolute()
    try:
        run = subprocess.run([binary, "--version"], input=b"", capture_output=True, timeout=10)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise argparse.ArgumentTypeError(
            f"can't run '{text}': {getattr(error, 'strerror', error)}"
        ) from error
    if not run.stdout.startswith(b"starling "):
        raise argparse.ArgumentTypeError(f"'{text} --version' does not print a version of starling")
    return binary


def catalogue() -> str:
    lines = ["faults, by group:"]
    for group, names in list(groups(has_sites=True).items())[1:]:
        lines += [f"  {group}", *(f"    {name:15} {(FAULTS | SITE_FAULTS)[name].text}" for name in names)]
    lines += ["", "scenarios:", *(f"  {name:17} {text}" for name, (_, text) in SCENARIOS.items())]
    return "\n".join([*lines, "", ENVIRONMENT])


def parse(words: list[str]) -> Arguments:
    own, for_verify = (
        (words[: words.index("--")], words[words.index("--") + 1 :]) if "--" in words else (words, [])
    )
    parser = argparse.ArgumentParser(
        prog=COMMAND,
        description=DESCRIPTION,
        epilog=catalogue(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--seed", type=int, metavar="N", help="repeats a schedule of faults, but not its timing (random)")
    add("--duration", type=parse_seconds, metavar="T", help="how long new faults begin (60s)")
    add("--faults", metavar="LIST", help="faults and groups with commas between them (all)")
    add(
        "--sites",
        type=parse_sites,
        default=[],
        metavar="LIST",
        help="starts five nodes at each site, such as fra,nyc",
    )
    add(
        "--old-binary",
        type=parse_binary,
        metavar="FILE",
        help=f"the previous release for the nodes {OLD_NODES}",
    )
    add("--scenario", choices=SCENARIOS, metavar="NAME", help="plays one aimed fault in place of random ones")
    add(
        "--keep",
        type=Path,
        metavar="FOLDER",
        help="where logs and history go (.starling/chaos, if a run fails)",
    )
    given = parser.parse_args(["--help"] if own == ["help"] else own)
    if given.scenario and any(it is not None for it in (given.seed, given.duration, given.faults)):
        parser.error("--scenario has its own faults: leave out --seed, --duration and --faults")
    if given.scenario and given.sites:
        parser.error("--scenario plays on one cluster: leave out --sites")
    try:
        faults = parse_faults("all" if given.faults is None else given.faults, bool(given.sites))
    except argparse.ArgumentTypeError as error:
        parser.error(f"argument --faults: {error}")
    for word in for_verify:
        if word.partition("=")[0] in OWN_OPTIONS:
            parser.error(f"{word}: the script gives verify its own {', '.join(OWN_OPTIONS)}")
    if given.keep:
        try:
            given.keep.mkdir(parents=True, exist_ok=True)
            tempfile.TemporaryFile(dir=given.keep).close()
        except OSError as error:
            parser.error(f"--keep {given.keep}: {error.strerror}")
    return Arguments(
        seed=random.randrange(1_000_000) if given.seed is None else given.seed,
        seconds=given.duration or 60,
        faults=[] if given.scenario else faults,
        scenario=given.scenario,
        keep=given.keep,
        for_verify=for_verify,
        sites=given.sites,
        old_binary=given.old_binary,
    )


if __name__ == "__main__":
    parse(sys.argv[1:])
