"""Bugs that are planted in a copy of the sources to test the soak. Each must be found by a different check."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT
from scripts.qualify.soak.result import Check


@dataclass(frozen=True)
class Bug:
    """A bug that replaces the text `right` with `wrong` in `file`. A soak of `actions` must then fail `check`."""

    file: str
    right: str
    wrong: str
    actions: tuple[str, ...]
    check: Check

    def applied_to(self, source: str) -> str:
        if source.count(self.right) != 1:
            raise ValueError(f"{self.file} no longer has exactly one {self.right!r}; update the planted bug")
        return source.replace(self.right, self.wrong)

    def plant(self, directory: Path) -> Path:
        """Copy the sources into a directory, change the copy, and return the directory."""
        shutil.copytree(ROOT / "swarmpy", directory / "swarmpy")
        path = directory / "swarmpy" / self.file
        path.write_text(self.applied_to(path.read_text()))
        return directory


BUGS: Final = {
    "move-skips-final-copy": Bug(
        "manager/volumes/transfers/sources.py",
        "await self._complete(transfer, volume)",
        "pass",
        ("move",),
        Check.LOST_WRITE,
    ),
    "database-starts-first": Bug(
        "manager/orchestrator/outlook.py",
        "stops_first = stops_first or _was_made_to_wait(context, task, departure, head)",
        "stops_first = False",
        ("restart-database",),
        Check.TWO_WRITERS,
    ),
    "files-stay-open": Bug(
        "util/files.py",
        'mode), "wb")',
        'mode), "wb", closefd=False)',
        ("rotate-ca", "renew-certificates"),
        Check.GROWTH,
    ),
}
