"""Which stack's volumes a deployer may reach on a node."""

from __future__ import annotations

import pytest

from swarmpy.api.v1.volumes_pb2 import StackVolumeRequest
from swarmpy.errors import SwarmError
from swarmpy.manager.access.caller import Principal, acting_as
from swarmpy.manager.api.tunnels.volume_calls import STACK_VOLUME_CALLS, authorize_stack_volume_call
from swarmpy.model.access.users import Grant, Role


@pytest.mark.parametrize("method", STACK_VOLUME_CALLS)
def test_a_deployer_gets_only_the_volumes_of_its_stack(method: str) -> None:
    def authorize(stack: str) -> StackVolumeRequest:
        request = StackVolumeRequest(stack=stack, name="db", name_prefix="d").SerializeToString()
        return StackVolumeRequest.FromString(authorize_stack_volume_call(method, request))

    with acting_as(Principal("ci", (Grant(Role.DEPLOYER, ("shop",)), Grant(Role.OPERATOR, ("blog",))))):
        assert authorize("shop") == StackVolumeRequest(stack="shop", name="db", name_prefix="shop_")
        for stack in ("blog", "shop_eu", ""):
            with pytest.raises(SwarmError, match="needs the deployer role"):
                authorize(stack)
