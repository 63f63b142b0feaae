"""Tables of the test modules' durations.

Each part of the suite adds its measurements to `build/durations.txt`. `python -m tests.support.durations` copies them
to `tests/durations.txt`, which is committed, and by which long modules start first.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tests.support.parts import E2E, part_of

COMMITTED: Final = "tests/durations.txt"
MEASURED: Final = "build/durations.txt"
_HEADER: Final = (
    "# Seconds, part and test module, with set-up and beside other modules. `make durations` updates this.\n"
)
_MIN_LISTED_S: Final = 2.0
_UNLISTED_E2E_S: Final = 60.0


def read(path: Path) -> dict[str, float]:
    """Return the seconds of each module in a table. A missing file is an empty table."""
    lines = path.read_text().splitlines() if path.exists() else []
    rows = (line.split() for line in lines if not line.startswith("#"))
    return {module: float(seconds) for seconds, _, module in rows}


def write(path: Path, durations_s: Mapping[str, float]) -> None:
    """Write a table, with the longest module first."""
    rows = sorted(durations_s.items(), key=lambda row: (-round(row[1]), row[0]))
    path.parent.mkdir(exist_ok=True)
    path.write_text(_HEADER + "".join(f"{seconds:4.0f} {part_of(module):11} {module}\n" for module, seconds in rows))


def expected_s(module: str, durations_s: Mapping[str, float]) -> float:
    """Return how long a module is expected to take. A new end-to-end module may be long, so it starts early."""
    return durations_s.get(module, _UNLISTED_E2E_S if module.startswith(E2E) else 0.0)


def update_committed(root: Path) -> None:
    """Copy the measurements to the committed table. Leave out deleted modules, and short ones that start no node."""
    merged = read(root / COMMITTED) | read(root / MEASURED)
    listed = {
        module: seconds
        for module, seconds in merged.items()
        if (root / module).exists() and (seconds >= _MIN_LISTED_S or module.startswith(E2E))
    }
    write(root / COMMITTED, listed)


if __name__ == "__main__":
    if not Path(MEASURED).exists():
        sys.exit(f"there are no measurements in {MEASURED}: run `make test-all` first")
    update_committed(Path())
