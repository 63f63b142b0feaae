"""The stored plan of an upgrade. `manager/upgrades/plan.py` explains how it is executed."""

import enum
import re
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.version_order import version_key

UPGRADE_ID: Final = "upgrade"
"""The id of the only row, which describes the latest upgrade."""
UPLOADS: Final = "upgrade"
"""The directory in a node's state directory that has the files of an upgrade."""
NOT_INSTALLED: Final = (
    'it was not installed from a release archive: follow "From pip to the archive" in docs/reference/upgrading.md, '
    "or upgrade it with pip"
)


def upload_name(sha256: str) -> str:
    """Return the path of an uploaded archive in the state directory. Raises INVALID_ARGUMENT for a malformed digest."""
    if not re.fullmatch("[0-9a-f]{64}", sha256):
        raise invalid("the digest of an archive must be 64 hexadecimal digits")
    return f"{UPLOADS}/{sha256}.tar.gz"


class UpgradeState(enum.StrEnum):
    """The state of an upgrade. CANCELED means that a node could not stage the release, so no node was switched."""

    UPGRADING = "upgrading"
    UPGRADED = "upgraded"
    ROLLING_BACK = "rolling back"
    FINALIZED = "finalized"
    ROLLED_BACK = "rolled back"
    CANCELED = "canceled"

    @property
    def is_final(self) -> bool:
        return self in (UpgradeState.FINALIZED, UpgradeState.ROLLED_BACK, UpgradeState.CANCELED)


class UpgradeStep(enum.StrEnum):
    """A node's progress in an upgrade. A rollback uses RESTORING and RESTORED instead of SWITCHING and UPGRADED."""

    PENDING = "pending"
    STAGED = "staged"
    SWITCHING = "switching"
    UPGRADED = "upgraded"
    RESTORING = "restoring"
    RESTORED = "restored"
    SKIPPED = "skipped"
    FAILED = "failed"


class UpgradeAction(enum.StrEnum):
    """An admin's instruction for an upgrade that has already started."""

    RESUME = "resume"
    ROLLBACK = "rollback"
    FINALIZE = "finalize"


class UpgradeArchive(Model, frozen=True):
    """A release archive. `architecture` is as in `uname -m`, and `needed_bytes` is the disk space to install it."""

    version: str = ""
    architecture: str = ""
    sha256: str = ""
    needed_bytes: int = 0

    @property
    def release(self) -> str:
        """The name of the release's directory on a node."""
        return f"{self.version}-{self.sha256[:12]}"


class NodeUpgrade(Model, frozen=True):
    """One node's part in an upgrade.

    `target` and `previous` name the new and the old release, and are empty until the node has staged the new one.
    `attempt` is the store revision at which the node was last told to switch releases, or 0 if it never was. `message`
    says why the node was skipped, has failed or is waiting, and how to fix that.
    """

    node_id: str = ""
    name: str = ""
    step: UpgradeStep = UpgradeStep.PENDING
    target: str = ""
    previous: str = ""
    attempt: int = 0
    message: str = ""


class Upgrade(Model, frozen=True):
    """The latest upgrade. `release_version` is the version that it installs, from one archive for each architecture.

    `has_ended` is set once the state is final and the nodes have removed the files that they no longer need. The API
    creates the row, sets the states that users request, and returns nodes to PENDING. The leader's `upgrades` loop
    writes everything else.
    """

    id: str
    version: int = 0
    updated_at: float = 0.0
    release_version: str = ""
    archives: tuple[UpgradeArchive, ...] = ()
    state: UpgradeState = UpgradeState.UPGRADING
    nodes: tuple[NodeUpgrade, ...] = ()
    has_ended: bool = False
    started_at: float = 0.0

    def nodes_at(self, *steps: UpgradeStep) -> list[NodeUpgrade]:
        return [node for node in self.nodes if node.step in steps]

    def archive_for(self, node: Node) -> UpgradeArchive | None:
        return next(
            (archive for archive in self.archives if archive.architecture == node.description.platform.machine), None
        )

    def mismatch(self, node: Node) -> str:
        """Return why none of the archives suits a node, or "" if one does."""
        description = node.description
        if version_key(self.release_version) < version_key(description.engine_version):
            return f"{node.name} runs {description.engine_version}, and cannot be downgraded to {self.release_version}"
        if self.archive_for(node) is None:
            return f"{node.name} needs an archive for {description.platform.arch}: pass one for each architecture"
        return ""

    @property
    def is_paused(self) -> bool:
        """Whether a node's failure has paused the upgrade until an admin resumes it or rolls it back."""
        return bool(self.nodes_at(UpgradeStep.FAILED)) and not self.state.is_final

    @property
    def not_restored(self) -> list[NodeUpgrade]:
        """The nodes that a completed rollback has skipped, and that may therefore still run the new release."""
        is_rolled_back = self.state is UpgradeState.ROLLED_BACK
        return [node for node in self.nodes_at(UpgradeStep.SKIPPED) if is_rolled_back and node.attempt]

    @property
    def waiting(self) -> list[NodeUpgrade]:
        """The node that is next to be upgraded or restored but cannot restart yet, as a list; empty if none waits."""
        stopped = (UpgradeStep.SKIPPED, UpgradeStep.FAILED)
        return [node for node in self.nodes if node.message and node.step not in stopped]

    @property
    def summary(self) -> str:
        """One line for people, such as `to 0.5.0, upgrading (paused): 2 staged, 2 upgraded, 1 failed`."""
        counts = ((len(self.nodes_at(step)), step) for step in UpgradeStep)
        nodes = ", ".join(f"{count} {step}" for count, step in counts if count)
        note = " (paused)" if self.is_paused else " (not finalized)" if self.state is UpgradeState.UPGRADED else ""
        waits = "".join(f"; {node.name} {node.message}" for node in self.waiting)
        return f"to {self.release_version}, {self.state}{note}: {nodes}{waits}"
