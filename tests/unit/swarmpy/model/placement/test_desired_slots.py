"""Tests of a global service's desired state for each node."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.placement.desired_slots import DesiredSlotState, desired_node_ids, desired_state_for_node
from swarmpy.model.spec.service_spec import Placement
from swarmpy.model.states import Availability, NodeState

NODE = Node(
    id="n1",
    spec=NodeSpec(name="one", labels={"zone": "a"}),
    description=NodeDescription(platform=Platform(os="linux", arch="x86_64")),
    state=NodeState.READY,
)
PAUSED = msgspec.structs.replace(NODE, id="n2", spec=NodeSpec(name="two", availability=Availability.PAUSE))


@pytest.mark.parametrize(
    ("node", "placement", "want", "why"),
    [
        (NODE, Placement(), DesiredSlotState.HELD, ""),
        (msgspec.structs.replace(NODE, state=NodeState.UNKNOWN), Placement(), DesiredSlotState.HELD, ""),
        (NODE, Placement(constraints=("node.labels.zone==a",), platforms=("linux",)), DesiredSlotState.HELD, ""),
        (PAUSED, Placement(), DesiredSlotState.LEFT, ""),
        (
            NODE,
            Placement(constraints=("node.labels.zone!=a",)),
            DesiredSlotState.EMPTY,
            "node one no longer meets the constraint node.labels.zone!=a",
        ),
        (
            NODE,
            Placement(platforms=("windows",)),
            DesiredSlotState.EMPTY,
            "node one does not match the platform windows",
        ),
        (
            msgspec.structs.replace(NODE, description=NodeDescription(hostname="one")),
            Placement(),
            DesiredSlotState.EMPTY,
            "node one is shutting down",
        ),
        (msgspec.structs.replace(NODE, state=NodeState.DOWN), Placement(), DesiredSlotState.LEFT, ""),
        (
            msgspec.structs.replace(NODE, spec=NodeSpec(name="one", availability=Availability.DRAIN)),
            Placement(),
            DesiredSlotState.EMPTY,
            "node one is drained",
        ),
        (None, Placement(), DesiredSlotState.GONE, "node n1 was removed"),
    ],
)
def test_desired_state_and_reason_for_a_node(
    node: Node | None, placement: Placement, want: DesiredSlotState, why: str
) -> None:
    assert desired_state_for_node(placement, node, "n1") == (want, why)


def test_paused_node_is_not_a_desired_node() -> None:
    assert desired_node_ids(Placement(), [NODE, PAUSED]) == {"n1"}
