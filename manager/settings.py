"""The configuration of a manager process."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from swarmpy.model import features
from swarmpy.security.identity import Identity
from swarmpy.util.addresses import Address


@dataclass(frozen=True)
class ManagerSettings:
    """A manager's configuration.

    `listen` and `advertise` are addresses of the control port. `open_files` is the process's file descriptor limit.
    `node_key` encrypts the keys on disk if the node is locked.
    """

    state_dir: Path
    identity: Identity
    listen: Address
    advertise: Address
    metrics: Address
    open_files: int
    feature_level: int = features.LEVEL
    node_key: bytes = field(default=b"", repr=False)

    @property
    def directory(self) -> Path:
        return self.state_dir / "manager"

    @property
    def control_socket(self) -> Path:
        return self.state_dir / "run" / "control.sock"
