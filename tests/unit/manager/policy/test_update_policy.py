"""Tests of which templates are valid rollback targets."""

from __future__ import annotations

import pytest

from swarmpy.manager.policy.update_policy import is_rollback_target
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (UpdateStatus(), False),
        (UpdateStatus(state=UpdateState.UPDATING, started_at=1.0), False),
        (UpdateStatus(state=UpdateState.UPDATING, started_at=1.0, completed_at=2.0), True),
        (UpdateStatus(state=UpdateState.PAUSED, started_at=1.0), False),
        (UpdateStatus(state=UpdateState.COMPLETED, started_at=1.0, completed_at=2.0), True),
    ],
    ids=["not started", "in progress", "only unassigned tasks left", "paused", "completed"],
)
def test_finished_update_is_a_rollback_target(status: UpdateStatus, expected: bool) -> None:
    assert is_rollback_target(Service(id="s", spec=ServiceSpec(), spec_version=2, update_status=status)) is expected
