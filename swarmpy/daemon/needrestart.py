"""A needrestart override that keeps Ubuntu from restarting swarmpyd after automatic updates.

Without the override, needrestart would restart all nodes on the same morning, which locks autolocked managers and
interrupts backups. It would do so again after every later update, because the processes that outlive swarmpyd keep
their old libraries.
"""

from __future__ import annotations

from pathlib import Path

from swarmpy.daemon.state import write_atomically
from swarmpy.linux.json_lines import log_line

EXCEPTION_FILE = Path("/etc/needrestart/conf.d/swarmpy.conf")
_EXCEPTION = r"""# Written by swarmpyd whenever it is missing. To allow automatic restarts, comment out the last line.
# `swarmpy node reboot` applies updates to one node at a time.
$nrconf{override_rc}{qr(^swarmpyd\.service$)} = 0;
"""


def is_system_service(cgroups: str) -> bool:
    """Return whether a process belongs to the system's swarmpyd.service, given the contents of its cgroup file."""
    return any(line.endswith(":/system.slice/swarmpyd.service") for line in cgroups.splitlines())


def install_exception(cgroups: str, path: Path = EXCEPTION_FILE) -> None:
    """Write the needrestart override if this process is swarmpyd.service, even if needrestart is not installed yet.

    Args:
        cgroups: the contents of /proc/self/cgroup.
    """
    if not is_system_service(cgroups):
        return
    try:
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(str(path), _EXCEPTION.encode(), sync=True)
            path.chmod(0o644)
    except OSError as error:
        log_line(f"swarmpyd: cannot write {path}, so automatic updates may restart this node: {error.strerror}")
