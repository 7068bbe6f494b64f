"""Keeps the copy of the work tree in which mistakes are planted."""

import os
import shutil
import subprocess
from pathlib import Path

from table import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", CACHE / "posthouse-target")).resolve()
COPY = TARGET / "mistakes"


def copy_with(texts: dict[Path, str]) -> None:
    """Makes COPY equal to the work tree without its ignored files, except that these files have these texts."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    # git lists a removed file until the removal is staged.
    files = {Path(name) for name in listed if (ROOT / name).is_file()}

    for copied in list(COPY.rglob("*")):
        if copied.is_file() and copied.relative_to(COPY) not in files:
            copied.unlink()

    for file in files:
        content = texts[file].encode() if file in texts else (ROOT / file).read_bytes()
        copied = COPY / file
        # Cargo builds again what has been written.
        if not copied.exists() or copied.read_bytes() != content:
            copied.parent.mkdir(parents=True, exist_ok=True)
            copied.write_bytes(content)
        shutil.copymode(ROOT / file, copied)
