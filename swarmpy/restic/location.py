"""Where a node looks for restic. Every worker imports this, and few need the rest of the package."""

from __future__ import annotations

import sys

from swarmpy.daemon.installation import find_installation


def restic_candidates() -> tuple[str, ...]:
    """Return the path of the release's own restic, if the node runs from an archive, and then the program's name."""
    installation = find_installation(sys.executable)
    return (
        ("restic",)
        if installation is None
        else (f"{installation.releases}/{installation.running}/bin/restic", "restic")
    )
