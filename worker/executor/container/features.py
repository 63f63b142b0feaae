"""Detection of the container features that this node's kernel and installed programs support."""

from __future__ import annotations

import platform
import re
import resource
import shutil
from pathlib import Path
from typing import Final

from swarmpy.errors import precondition
from swarmpy.linux import cgroup_support
from swarmpy.worker.oci.capabilities import capabilities_from_mask
from swarmpy.worker.oci.inputs import NodeContainerFeatures

# Prefer static binaries: a dynamically linked one needs its libraries in the image.
_INIT_BINARIES: Final = ("docker-init", "tini-static", "tini")
_INIT_PACKAGE: Final = "tini"


def detect_features(arch: str, *, proc: Path = Path("/proc"), sys: Path = Path("/sys")) -> NodeContainerFeatures:
    """Detect this machine's container features.

    Args:
        arch: as in `uname -m`, but `arm64` for aarch64.
    """
    status = (proc / "self/status").read_text()
    bounding = re.search(r"^CapBnd:\s*([0-9a-f]+)$", status, re.MULTILINE)
    cgroup = sys / "fs/cgroup"
    unified = (cgroup / "cgroup.controllers").exists()
    return NodeContainerFeatures(
        arch=arch,
        unified=unified,
        seccomp=re.search(r"^Seccomp:", status, re.MULTILINE) is not None,
        swap_limit=_supports_swap_limit(cgroup, unified=unified),
        unsupported_limits=cgroup_support.unsupported_limits(cgroup),
        capabilities=capabilities_from_mask(int(bounding[1], 16)) if bounding else frozenset(),
        kernel=platform.release(),
        open_files=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        init=next((path for name in _INIT_BINARIES if (path := shutil.which(name))), ""),
        # Hide thermal throttle counters, a side channel that reveals other activity on the machine.
        hidden=tuple(sorted(map(str, sys.glob("devices/system/cpu/cpu[0-9]*/thermal_throttle")))),
    )


def _supports_swap_limit(cgroup: Path, *, unified: bool) -> bool:
    if unified:
        return any(cgroup.glob("*/memory.swap.max"))
    return (cgroup / "memory" / "memory.memsw.limit_in_bytes").exists()


def init_binary_path(features: NodeContainerFeatures) -> str:
    """Return the path of the init binary for `--init`.

    Raises:
        SwarmError: FAILED_PRECONDITION if none is installed.
    """
    if not features.init:
        raise precondition(
            f"--init needs an init binary, and this node has none; install the {_INIT_PACKAGE} package (looked for "
            f"{', '.join(_INIT_BINARIES)})"
        )
    return features.init
