"""Information about the local machine: kernel, architecture, cgroup support and distribution."""

from __future__ import annotations

import os
import platform

from swarmpy import control_groups
from swarmpy.docker.node_info import Machine


def this_machine() -> Machine:
    found = os.uname()
    machine = Machine(
        found.release, found.machine, unified=control_groups.is_unified(), lacking=control_groups.lacking()
    )
    try:
        system = platform.freedesktop_os_release()
    except OSError:  # no os-release file
        return machine
    return machine._replace(system=system["PRETTY_NAME"], system_version=system.get("VERSION_ID", ""))
