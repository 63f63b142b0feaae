"""The sources of earlier releases, and interpreters that run them."""

from __future__ import annotations

import subprocess
import sysconfig
import venv
from pathlib import Path
from typing import Final

RELEASES: Final = {
    5: "a12943c",
    6: "89fe6634",
    7: "e1900070",
    8: "a947aee0",
    9: "e3bc3cf9",
    10: "6a269806",
    11: "0b4affa7",
    12: "33a3cf97",
    13: "c7c20a9b1",
}
"""The commit of each release, by its feature level."""


def export_sources(commit: str, directory: Path, *paths: str) -> None:
    """Copy a commit's files, or only those below `paths`, from the project's history into a directory."""
    command = ["git", "archive", commit, *paths]
    packed = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=True)
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", directory], input=packed.stdout, check=True)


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
