"""Client for containerd's diff service, which applies and creates layers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from swarmpy.worker.containerd.api import diff_pb2 as pb
from swarmpy.worker.containerd.api.diff_pb2_grpc import DiffStub
from swarmpy.worker.containerd.transport import Transport, descriptor_from_proto, descriptor_to_proto, mounts_to_proto
from swarmpy.worker.containerd.types import LAYER_GZIP, NO_LABELS, Descriptor, Mount

_LAYER_TIMEOUT_S: Final = 1800.0
"""Timeout that allows for the largest layers on the slowest disks."""


class LayerDiffClient:
    """Applies layers to snapshots, and creates layers from them."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = DiffStub(transport.channel)

    async def apply(self, layer: Descriptor, mounts: Sequence[Mount]) -> Descriptor:
        """Unpack a stored layer onto `mounts`. Return its uncompressed descriptor, whose digest is the diff ID."""
        request = pb.ApplyRequest(diff=descriptor_to_proto(layer), mounts=mounts_to_proto(mounts))
        response = await self._transport.call(
            self._stub.Apply, request, f"unpack layer {layer.digest}", _LAYER_TIMEOUT_S
        )
        return descriptor_from_proto(response.applied)

    async def compare(
        self,
        left: Sequence[Mount],
        right: Sequence[Mount],
        *,
        media_type: str = LAYER_GZIP,
        ref: str = "",
        labels: Mapping[str, str] = NO_LABELS,
    ) -> Descriptor:
        """Create a layer in the content store with the changes from `left` to `right`."""
        request = pb.DiffRequest(
            left=mounts_to_proto(left), right=mounts_to_proto(right), media_type=media_type, ref=ref, labels=labels
        )
        response = await self._transport.call(self._stub.Diff, request, "create a layer", _LAYER_TIMEOUT_S)
        return descriptor_from_proto(response.diff)
