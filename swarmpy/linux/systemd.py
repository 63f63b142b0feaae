"""Queries and requests to systemd."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from typing import Final

SYSTEMCTL_TIMEOUT_S: Final = 20.0
"""Timeout for `systemctl`.

It is long because a machine is busy while it shuts down, and an undetected shutdown would get its tasks killed.
"""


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


def reboot(environ: Mapping[str, str]) -> str:
    """Start a reboot. Return an error message if that failed, and otherwise an empty string.

    Raises `subprocess.TimeoutExpired` if `systemctl` does not finish in time; the outcome is then unknown.
    """
    systemctl = shutil.which("systemctl", path=environ.get("PATH"))
    if systemctl is None:
        return "systemctl is not on the PATH of its swarmpyd"
    command = [systemctl, "--no-ask-password", "reboot"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=False)
    if not result.returncode or is_machine_shutting_down(environ):  # the shutdown may have killed the command
        return ""
    return f"`systemctl reboot` failed: {' '.join(result.stderr.split())[:300] or f'exit status {result.returncode}'}"
