"""Interpreters that run an earlier release's sources."""

from __future__ import annotations

import sysconfig
import venv
from pathlib import Path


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
