"""The client call that tests the network between nodes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

import msgspec

from swarmpy.api.v1 import ping_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.networking.ping import PingResult

if TYPE_CHECKING:
    from swarmpy.api.v1.ping_pb2_grpc import PingAsyncStub  # exists only in the type stubs


class Ping:
    """Tests of the network between nodes (`client.ping`)."""

    def __init__(self, stub: PingAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def nodes(
        self, refs: Sequence[str] = (), *, on_mesh: bool = False, timeout_s: float | None = None
    ) -> list[PingResult]:
        """Return the round trip, loss and MTU of each direction of each pair, ordered by the nodes' names.

        If `refs` names one node, it is tested against all others. If it names several, they are tested against each
        other. A node that cannot run its tests has one result without a target. `on_mesh` tests the WireGuard mesh
        addresses, even before the swarm's traffic uses them. The timeout applies to the start of the test.
        """
        request = pb.PingNodesRequest(refs=refs, on_mesh=on_mesh)
        async with aclosing(self._call.stream(lambda: self._stub.PingNodes(request), _decode, timeout_s)) as batches:
            results = [result async for batch in batches for result in batch]
        return sorted(results, key=lambda result: (result.source, result.target))


def _decode(response: pb.PingNodesResponse) -> list[PingResult]:
    return msgspec.msgpack.decode(response.results, type=list[PingResult]) if response.results else []
