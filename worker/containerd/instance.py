"""Reads swarmpyd's record of which containerd this node uses, or why there is none."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.daemon.containerd import RECORD
from swarmpy.util.digest import hex_digest

NO_RECORD_MESSAGE: Final = "swarmpyd has not recorded which containerd this node uses; restart it"


@dataclass(frozen=True, slots=True)
class ContainerdInstance:
    """The node's containerd. If there is none, `socket` is None and `missing` gives the reason.

    `private` means that the instance is dedicated to this node; `root` is then its data directory. `driver` is the
    requested storage driver, empty for automatic selection.
    """

    socket: Path | None
    private: bool
    missing: str
    driver: str
    root: Path | None


def read_containerd_instance(state_dir: Path) -> ContainerdInstance:
    """Read the containerd record that swarmpyd wrote for the node in `state_dir`."""
    try:
        record = json.loads((state_dir / "run" / RECORD).read_text())
        socket, private = str(record["socket"]), record["private"] is True
        missing, driver = str(record["missing"]), str(record["driver"])
    except (OSError, ValueError, KeyError, TypeError):
        return ContainerdInstance(None, False, NO_RECORD_MESSAGE, "", None)
    if missing or not socket:
        return ContainerdInstance(None, False, missing or NO_RECORD_MESSAGE, driver, None)
    root = state_dir / "containerd" / "root" if private else None
    return ContainerdInstance(Path(socket), private, "", driver, root)


def containerd_namespace(state_dir: Path) -> str:
    """Return the node's containerd namespace. Like its cgroups, it is unique among the nodes on this host."""
    return f"swarmpy-{hex_digest(str(state_dir.resolve()))[:12]}"
