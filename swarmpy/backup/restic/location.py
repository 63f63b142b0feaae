"""Where a node looks for restic, and which versions it accepts.

Every worker imports this module, unlike the rest of the package.
"""

from __future__ import annotations

import re
import sys
from typing import Final

from swarmpy.daemon.installation import find_installation
from swarmpy.model.cluster.host_programs import MIN_VERSIONS, is_supported

RESTIC_REQUIREMENT: Final = (
    f"restic {MIN_VERSIONS['restic']} or later, from Debian 13's package or as /usr/local/bin/restic"
)


def restic_candidates() -> tuple[str, ...]:
    """Return the restic programs to try, in order: the copy in the installed release, if any, then `restic` on PATH."""
    installation = find_installation(sys.executable)
    return (
        ("restic",)
        if installation is None
        else (f"{installation.releases}/{installation.running}/bin/restic", "restic")
    )


def find_restic_defect(output: str) -> str:
    """Return what is wrong with the restic that printed this for `restic version`; empty if nothing is."""
    if (version := re.match(r"restic (\d+\.\d+)", output)) is None:
        return "does not report its version"
    return "" if is_supported("restic", version[1]) else f"is version {version[1]}"
