"""Client calls that list and cancel the operations which the managers run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.api.v1 import operations_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.reports.operation import Operation
from swarmpy.rpc.convert import from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.operations_pb2_grpc import OperationsAsyncStub  # exists only in the type stubs


class Operations:
    """Upgrades, reboots, the mesh conversion, drains, transfers and backups in progress (`client.operations`)."""

    def __init__(self, stub: OperationsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def list(self, *, timeout_s: float | None = None) -> Sequence[Operation]:
        """Return the operations that are running or waiting, oldest first."""
        response = await self._call(self._stub.ListOperations, pb.ListOperationsRequest(), timeout_s)
        return [from_proto(operation, Operation) for operation in response.operations]

    async def cancel(self, ref: str, *, timeout_s: float | None = None) -> Operation:
        """Cancel an operation by id, and return it as it was before the call. A canceled upgrade is rolled back.

        Raises:
            SwarmError: NOT_FOUND if it is not in progress; FAILED_PRECONDITION if it cannot be canceled.
        """
        request = pb.CancelOperationRequest(request_id=self._call.request_id(), ref=ref)
        return from_proto((await self._call(self._stub.CancelOperation, request, timeout_s)).operation, Operation)
