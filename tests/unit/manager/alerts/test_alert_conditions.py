"""Each condition is either sent as an alert, or deliberately only listed."""

from __future__ import annotations

from swarmpy.manager.alerts.policy import ALERT_AFTER_S
from swarmpy.model.alerts.issues import Condition

ONLY_LISTED = {
    Condition.BACKUP_MISSING,
    Condition.CONTROL_LOOP_AWAITED,
    Condition.DATABASE_PORT_OPEN,
    Condition.MESH_IN_USERSPACE,
    Condition.MESH_MISSING,
    Condition.NODE_LEFT,
    Condition.NODE_REJOINED,
    Condition.PERMISSION_MISSING,
    Condition.PORT_CLOSED,
    Condition.PORT_UNSERVED,
    Condition.PROGRAM_NEEDS_ATTENTION,
    Condition.SUBNET_OVERLAP,
}


def test_every_other_condition_causes_an_alert():
    assert set(Condition) - ALERT_AFTER_S.keys() == ONLY_LISTED
