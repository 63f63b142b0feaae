"""The sources of earlier releases, and interpreters that run them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sysconfig
import venv
from pathlib import Path
from typing import Final

from swarmpy.linux import syscalls

RELEASES: Final = {
    5: "a12943c",
    6: "89fe6634",
    7: "e1900070",
    8: "a947aee0",
    9: "e3bc3cf9",
    10: "6a269806",
    11: "0b4affa7",
    12: "33a3cf97",
}
"""The commit of each release, by its feature level."""


def export_sources(commit: str, directory: Path, *paths: str) -> None:
    """Copy a commit's files, or only those below `paths`, from the project's history into a directory."""
    command = ["git", "archive", commit, *paths]
    packed = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=True)
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", directory], input=packed.stdout, check=True)


def backport_syscalls(sources: Path) -> None:
    """Let releases up to 0.2.0 run on a Python without `os.pidfd_open`, by patching in the later fallback."""
    if hasattr(os, "pidfd_open") or (sources / "swarmpy/linux/syscalls.py").exists():
        return
    future = "from __future__ import annotations\n"
    for path in sources.rglob("*.py"):
        text, count = re.subn(r"\b(os|signal)(?=\.(pidfd_\w+|memfd_create)\()", "backported", path.read_text())
        if count:
            path.write_text(text.replace(future, f"{future}from swarmpy import backported\n"))
    shutil.copy(syscalls.__file__, sources / "swarmpy/backported.py")


def python_for(sources: Path) -> Path:
    """Return a Python that imports swarmpy from `sources`, and its dependencies from the current environment.

    PYTHONPATH is not enough: swarmpyd starts its children with `-E`, so they would run the installed tree.
    """
    home = sources / ".venv"
    python = home / "bin" / "python"
    if not python.exists():
        venv.create(home, symlinks=True)
        site_packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(home)}))
        paths = (str(sources), sysconfig.get_path("purelib"), sysconfig.get_path("platlib"))
        (site_packages / "release.pth").write_text("".join(f"{path}\n" for path in paths))
    return python
