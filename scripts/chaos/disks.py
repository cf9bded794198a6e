"""Faults of one node's files. The node must not run meanwhile, except while its disk is full.

As a program, it builds the library for scripts/cluster.sh: python3 -m chaos.disks FOLDER BINARY
"""

import os
import random
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path


def preloading(library: Path, **files: Path) -> dict[str, str]:
    """The variables with which a process loads the library. LD_PRELOAD can't have a path with spaces."""
    folders = os.pathsep.join(filter(None, [str(library.parent), os.environ.get("LD_LIBRARY_PATH")]))
    paths = {variable: str(file) for variable, file in files.items()}
    return {"LD_PRELOAD": library.name, "LD_LIBRARY_PATH": folders, **paths}


def build_library(folder: Path, binary: Path) -> Path | None:
    """Compiles disk.c. None if that fails, or the binary does not load the library.

    Without the library, no data would count as synced, and a power cut would destroy the node.
    """
    library, source, trial = folder / "disk.so", Path(__file__).with_name("disk.c"), folder / "disk.trial"
    library.unlink(missing_ok=True)
    if not shutil.which("cc"):
        return None
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source], capture_output=True)
    variables = preloading(library, SYNCED_JOURNAL=trial)
    subprocess.run([binary, "--version"], env=os.environ | variables, capture_output=True)
    if not trial.exists():
        library.unlink(missing_ok=True)
        return None
    trial.unlink()
    return library


@dataclass(frozen=True)
class FlippedBit:
    file: Path
    place: int
    damaged: int
    original: int

    def undo(self) -> None:
        """Repairs damage that the node has not met yet. Otherwise later faults would add to it."""
        try:
            with self.file.open("r+b", buffering=0) as file:
                if os.pread(file.fileno(), 1, self.place) == bytes([self.damaged]):
                    os.pwrite(file.fileno(), bytes([self.original]), self.place)
        except FileNotFoundError:
            pass


class Disk:
    def __init__(self, folder: Path) -> None:
        self.data, self.journal, self.snapshot = folder / "data", folder / "synced", folder / "snapshot"
        self.full, self.delays = folder / "full", folder / "delays"

    def variables(self, library: Path) -> dict[str, str]:
        """The variables with which a process can have all faults of this disk."""
        return preloading(library, SYNCED_JOURNAL=self.journal, FULL_DISK=self.full, DISK_DELAYS=self.delays)

    def files(self) -> list[Path]:
        return sorted(file for file in self.data.rglob("*") if file.is_file())

    def wipe(self) -> None:
        shutil.rmtree(self.data, ignore_errors=True)
        self.journal.unlink(missing_ok=True)

    def take_snapshot(self) -> None:
        shutil.copytree(self.data, self.snapshot)

    def restore_snapshot(self) -> None:
        self.wipe()
        self.snapshot.rename(self.data)
        self.count_as_synced()

    def cut_power(self, dice: random.Random) -> None:
        """Removes new files whose folder was not synced, and what each file got after its last fsync.

        Some files keep a part of that, which may end within a record. Renamed and deleted files stay as they
        are. So does a new manifest, because the renamed file CURRENT may name it.
        """
        text = self.journal.read_text() if self.journal.exists() else ""
        # The kill may have torn the last line. Its fsync had not returned.
        lines = [line.split(" ", 1) for line in text.split("\n")[:-1]]
        names = {name for kind, name in lines if kind == "name"}
        synced = {int(inode): int(length) for inode, length in lines if inode != "name"}
        for file in self.files():
            if file.name not in names and not file.name.startswith("MANIFEST-"):
                file.unlink()
                continue
            stat = file.stat()
            durable = min(synced.get(stat.st_ino, 0), stat.st_size)
            kept = dice.randint(durable, stat.st_size) if dice.random() < 0.3 else durable
            os.truncate(file, kept)
        self.count_as_synced()

    def count_as_synced(self) -> None:
        files = [(file.name, file.stat()) for file in self.files()]
        self.journal.write_text("".join(f"name {name}\n{it.st_ino} {it.st_size}\n" for name, it in files))

    def flip_bit(self, dice: random.Random) -> FlippedBit | None:
        """Flips one bit of the data files and value files. None if there is no such file."""
        files = [it for it in self.files() if it.suffix in (".sst", ".values") and it.stat().st_size > 0]
        if not files:
            return None
        path = dice.choices(files, [file.stat().st_size for file in files])[0]
        place = dice.randrange(path.stat().st_size)
        with path.open("r+b", buffering=0) as file:
            original = os.pread(file.fileno(), 1, place)[0]
            damaged = original ^ 1 << dice.randrange(8)
            os.pwrite(file.fileno(), bytes([damaged]), place)
        return FlippedBit(path, place, damaged, original)


if __name__ == "__main__":
    build_library(Path(sys.argv[1]), Path(sys.argv[2]).resolve())
