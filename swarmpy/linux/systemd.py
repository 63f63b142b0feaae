"""Queries to systemd."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from typing import Final

SYSTEMCTL_TIMEOUT_S: Final = 20.0
"""Timeout for `systemctl`. It is long because the machine is busy, and giving up would get tasks killed."""


def is_machine_shutting_down(environ: Mapping[str, str], timeout_s: float = SYSTEMCTL_TIMEOUT_S) -> bool:
    """Return whether systemd is shutting the machine down; False without systemd."""
    systemctl = shutil.which("systemctl", path=environ.get("PATH"))
    if systemctl is None:
        return False
    command = [systemctl, "is-system-running"]
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired:
        return False
    return result.stdout.strip() == "stopping"
