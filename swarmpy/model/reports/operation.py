"""Disruptive operations as users see them. They are not stored: `manager/operations/` derives them from other rows."""

import enum
from typing import Final

from swarmpy.model.access.users import Role
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.base import Model

PREPARING: Final = "preparing"
"""The step of a deploy that its client has not committed yet."""


class OperationKind(enum.StrEnum):
    """The kinds of operations.

    CONVERSION is the conversion to the mesh. TRIAL is the read-back of a backup, and TEST its restore test.
    """

    UPGRADE = "upgrade"
    REBOOT = "reboot"
    CONVERSION = "conversion"
    MOVE = "move"
    IMPORT = "import"
    RESTORE = "restore"
    DRAIN = "drain"
    BACKUP = "backup"
    TRIAL = "trial"
    DEPLOY = "deploy"
    TEST = "test"


class Operation(Model, frozen=True):
    """An operation that is running or waiting.

    Attributes:
        id: the kind and the name of the object, such as `reboot/node2` or `move/db`; `upgrade`; `conversion`.
        kind: an `OperationKind` value; a newer manager may send others.
        subject: what it works on, such as `node node2` or `volume db`.
        object_id: the id of its node, transfer, backup status or deploy; empty for an upgrade or a conversion.
        node_id: the node that it works on now, if there is one. For a transfer, that is the destination.
        service, stack: the names of the service and the stack whose volume it works on, or the stack that it deploys.
        step: what it is doing, in the words of its own command, such as `draining`.
        since: the Unix time at which it began. A reboot only records when its present step began.
        waits_for: a phrase that starts with `waits`; empty while it is making progress.
        waiting_since: the Unix time at which that wait began, or else its present step.
        blocked_by: the id of the operation that it waits for, if it waits for one.
        resume: the command that ends its wait without canceling it, if there is one.
        cancel: the command that cancels it. If that is None, `cancel_problem` says why.
    """

    id: str
    kind: str
    subject: str = ""
    object_id: str = ""
    node_id: str = ""
    service: str = ""
    stack: str = ""
    step: str = ""
    since: float = 0.0
    waits_for: str = ""
    waiting_since: float = 0.0
    blocked_by: str = ""
    resume: Remedy | None = None
    cancel: Remedy | None = None
    cancel_problem: str = ""

    @property
    def role_to_cancel(self) -> Role:
        """The role that a user needs on the operation's stack to cancel it. The same role can start it."""
        if self.kind == OperationKind.DEPLOY:
            return Role.DEPLOYER
        is_backup = self.kind in (OperationKind.BACKUP, OperationKind.TRIAL)
        return Role.OPERATOR if is_backup and self.service else Role.ADMIN

    @property
    def label(self) -> str:
        """The operation in a sentence, such as `the reboot of node node2`."""
        if self.kind in (OperationKind.UPGRADE, OperationKind.CONVERSION):
            return f"the {self.kind} to {self.subject}"
        names = {OperationKind.TRIAL.value: "read-back", OperationKind.TEST.value: "restore test"}
        return f"the {names.get(self.kind, self.kind)} of {self.subject}"
