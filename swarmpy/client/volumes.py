"""Client calls for this node's volumes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import volumes_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.storage.volume import LocalVolume
from swarmpy.rpc.convert import from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.volumes_pb2_grpc import VolumesAsyncStub  # exists only in the type stubs

PRUNE_TIMEOUT_S: Final = 600.0
PLUGIN_TIMEOUT_S: Final = 200.0
"""The timeout for volume plugins, which may have to provision storage first."""


class Volumes:
    """Volume operations, available as `client.volumes`."""

    def __init__(self, stub: VolumesAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def create(
        self,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        options: Mapping[str, str] | None = None,
        driver: str = "",
    ) -> LocalVolume:
        """Create a volume, with a generated name if none is given. An existing volume is returned unchanged.

        Args:
            options: the driver's options. For the `local` driver, `type`, `device` and `o` describe a file system that
                is mounted while the volume is in use.
            driver: a volume plugin; empty for the built-in driver.
        """
        request = pb.CreateVolumeRequest(
            name=name, labels=dict(labels or {}), options=dict(options or {}), driver=driver
        )
        timeout_s = PLUGIN_TIMEOUT_S if driver else None
        return from_proto((await self._call(self._stub.Create, request, timeout_s)).volume, LocalVolume)

    async def list(self, *, sizes: bool = False) -> list[LocalVolume]:
        """Return all volumes, sorted by name."""
        request = pb.ListVolumesRequest(sizes=sizes)
        response = await self._call(self._stub.List, request, PRUNE_TIMEOUT_S if sizes else None)
        return [from_proto(volume, LocalVolume) for volume in response.volumes]

    async def get(self, name: str) -> LocalVolume:
        return from_proto((await self._call(self._stub.Get, pb.GetVolumeRequest(name=name))).volume, LocalVolume)

    async def remove(self, name: str, *, force: bool = False) -> None:
        """Remove an unused volume. With `force`, a missing volume is not an error."""
        await self._call(self._stub.Remove, pb.RemoveVolumeRequest(name=name, force=force), PRUNE_TIMEOUT_S)

    async def list_of_stack(self, stack: str, *, timeout_s: float | None = PRUNE_TIMEOUT_S) -> Sequence[LocalVolume]:
        """Return the named volumes that were created for a stack.

        The node first finishes saving the files of the stack's stopped tasks, which may add volumes. Users with the
        deployer role on the stack may call this on any node.
        """
        response = await self._call(self._stub.ListOfStack, pb.StackVolumeRequest(stack=stack), timeout_s)
        return [from_proto(volume, LocalVolume) for volume in response.volumes]

    async def remove_of_stack(self, stack: str, name: str) -> str:
        """Remove a named volume that was created for a stack, if the volume is unused.

        A deployer only sets it aside. Return the name under which it is kept, or "" if it was deleted.
        """
        request = pb.StackVolumeRequest(stack=stack, name=name)
        return (await self._call(self._stub.RemoveOfStack, request, PRUNE_TIMEOUT_S)).kept_as

    async def prune(
        self, *, every: bool = False, labels: Mapping[str, str] | None = None, kept: Mapping[str, str] | None = None
    ) -> tuple[tuple[str, ...], int]:
        """Remove unused anonymous volumes, or all unused ones with `every`. Return their names and the bytes freed.

        Args:
            labels: only volumes with all of these labels; an empty value matches any value.
            kept: skip volumes with all of these labels.
        """
        request = pb.PruneVolumesRequest(all=every, labels=dict(labels or {}), kept_labels=dict(kept or {}))
        response = await self._call(self._stub.Prune, request, PRUNE_TIMEOUT_S)
        return tuple(response.names), response.reclaimed_bytes
