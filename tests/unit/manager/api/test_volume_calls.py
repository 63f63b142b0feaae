"""Which stack's volumes a deployer may reach on a node."""

from __future__ import annotations

import pytest

from swarmpy import __version__
from swarmpy.api.v1.volumes_pb2 import StackVolumeRequest
from swarmpy.errors import SwarmError
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.api.tunnels.volume_calls import STACK_VOLUME_CALLS, authorize_stack_volume_call
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.features import LAST_RELEASE

DEPLOYER = Principal("ci", (Grant(Role.DEPLOYER, ("shop",)), Grant(Role.OPERATOR, ("blog",))))


def authorize(method: str, stack: str, release: str = __version__) -> StackVolumeRequest:
    request = StackVolumeRequest(stack=stack, name="db", name_prefix="d").SerializeToString()
    node = Node(id="n", description=NodeDescription(engine_version=release))
    with acting_as(DEPLOYER):
        return StackVolumeRequest.FromString(authorize_stack_volume_call(method, request, node))


@pytest.mark.parametrize("method", STACK_VOLUME_CALLS)
def test_a_deployer_gets_only_the_volumes_of_its_stack(method: str) -> None:
    assert authorize(method, "shop") == StackVolumeRequest(stack="shop", name="db", name_prefix="shop_")
    for stack in ("blog", "shop_eu", ""):
        with pytest.raises(SwarmError, match="needs the deployer role"):
            authorize(method, stack)


def test_a_deployer_removes_nothing_on_a_node_that_would_not_set_it_aside() -> None:
    listing, removal = STACK_VOLUME_CALLS
    assert authorize(listing, "shop", "0.8.0").stack == "shop"
    with pytest.raises(SwarmError, match="would delete volume db for good"):
        authorize(removal, "shop", "0.8.0")
    assert authorize(removal, "shop", LAST_RELEASE).stack == "shop"
