"""Sandbox records, which keep the exit status of a container across a restart of containerd.

When containerd 1.7 or later starts, it deletes every shim that has no processes, taking it for a leak
(containerd/containerd#6866). That includes the shim of a container that has just exited, which alone knows the exit
status. It spares a shim if a sandbox has the same ID, so each started container gets such a record. containerd 1.6 has
neither the cleanup nor the records.
"""

from __future__ import annotations

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.containerd.api import sandboxes_pb2 as pb
from swarmpy.worker.containerd.api.sandboxes_pb2_grpc import StoreStub
from swarmpy.worker.containerd.transport import Transport
from swarmpy.worker.containerd.types import RUNC


class SandboxRecords:
    """The sandbox records of one namespace. `create` and `delete` are idempotent."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = StoreStub(transport.channel)

    async def create(self, container_id: str) -> None:
        sandbox = pb.Sandbox(sandbox_id=container_id, runtime=pb.Sandbox.Runtime(name=RUNC), sandboxer="shim")
        request = pb.StoreCreateRequest(sandbox=sandbox)
        with suppress_code(Code.ALREADY_EXISTS, Code.NOT_SUPPORTED):
            await self._transport.call(self._stub.Create, request, f"create the sandbox record of {container_id}")

    async def delete(self, container_id: str) -> None:
        request = pb.StoreDeleteRequest(sandbox_id=container_id)
        try:
            await self._transport.call(self._stub.Delete, request, f"delete the sandbox record of {container_id}")
        except SwarmError as error:
            # containerd 1.7 reports a missing record only in the message text.
            if error.code not in (Code.NOT_FOUND, Code.NOT_SUPPORTED) and "bucket not found" not in error.message:
                raise
