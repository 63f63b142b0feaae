"""Clients for containerd's snapshots, which are image layers and containers' writable layers, and for their diffs.

A storage driver manages the snapshots. The diff service applies a layer to one, or creates a layer from one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from google.protobuf.field_mask_pb2 import FieldMask

from swarmpy.errors import Code, SwarmError
from swarmpy.util.files import sync_file_system
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.containerd.api import diff_pb2
from swarmpy.worker.containerd.api import snapshots_pb2 as pb
from swarmpy.worker.containerd.api.diff_pb2_grpc import DiffStub
from swarmpy.worker.containerd.api.snapshots_pb2_grpc import SnapshotsStub
from swarmpy.worker.containerd.transport import (
    SLOW_TIMEOUT_S,
    Transport,
    descriptor_from_proto,
    descriptor_to_proto,
    mounts_from_proto,
    mounts_to_proto,
    to_unix_time,
)
from swarmpy.worker.containerd.types import (
    LAYER_GZIP,
    NO_LABELS,
    Descriptor,
    Mount,
    Snapshot,
    SnapshotKind,
    SnapshotUsage,
)

_KINDS: Final = {
    pb.VIEW: SnapshotKind.VIEW,
    pb.ACTIVE: SnapshotKind.ACTIVE,
    pb.COMMITTED: SnapshotKind.COMMITTED,
}

_LAYER_TIMEOUT_S: Final = 1800.0
"""Timeout that allows for the largest layers on the slowest disks."""


class SnapshotsClient:
    """The snapshots of one namespace and storage driver. containerd garbage collects unreferenced ones."""

    def __init__(self, transport: Transport, driver: str) -> None:
        self.driver = driver
        self._transport = transport
        self._stub = SnapshotsStub(transport.channel)

    async def prepare(self, key: str, parent: str = "", labels: Mapping[str, str] = NO_LABELS) -> tuple[Mount, ...]:
        """Create a writable snapshot on a committed `parent`, or an empty one. Return its mounts."""
        request = pb.PrepareSnapshotRequest(snapshotter=self.driver, key=key, parent=parent, labels=labels)
        operation = f"prepare snapshot {key}"
        return mounts_from_proto(
            (await self._transport.call(self._stub.Prepare, request, operation, SLOW_TIMEOUT_S)).mounts
        )

    async def view(self, key: str, parent: str = "", labels: Mapping[str, str] = NO_LABELS) -> tuple[Mount, ...]:
        """Create a read-only view of a committed snapshot. Return its mounts."""
        request = pb.ViewSnapshotRequest(snapshotter=self.driver, key=key, parent=parent, labels=labels)
        operation = f"create a view of snapshot {parent}"
        return mounts_from_proto(
            (await self._transport.call(self._stub.View, request, operation, SLOW_TIMEOUT_S)).mounts
        )

    async def mounts(self, key: str) -> tuple[Mount, ...]:
        """Return the mounts of a writable snapshot or a view."""
        request = pb.MountsRequest(snapshotter=self.driver, key=key)
        operation = f"find the mounts of snapshot {key}"
        return mounts_from_proto((await self._transport.call(self._stub.Mounts, request, operation)).mounts)

    async def commit(self, name: str, key: str, labels: Mapping[str, str] = NO_LABELS) -> None:
        """Commit the writable snapshot `key` as `name`. Raises ALREADY_EXISTS if that name is taken."""
        request = pb.CommitSnapshotRequest(snapshotter=self.driver, name=name, key=key, labels=labels)
        await self._transport.call(self._stub.Commit, request, f"commit snapshot {key}", SLOW_TIMEOUT_S)

    async def remove(self, key: str) -> None:
        """Remove a snapshot. Raises FAILED_PRECONDITION if it has children."""
        request = pb.RemoveSnapshotRequest(snapshotter=self.driver, key=key)
        await self._transport.call(self._stub.Remove, request, f"remove snapshot {key}", SLOW_TIMEOUT_S)

    async def stat(self, key: str) -> Snapshot:
        """Return a snapshot's metadata, or raise NOT_FOUND."""
        request = pb.StatSnapshotRequest(snapshotter=self.driver, key=key)
        return _snapshot_from_proto(
            (await self._transport.call(self._stub.Stat, request, f"look up snapshot {key}")).info
        )

    async def exists(self, key: str) -> bool:
        """Return whether a snapshot exists."""
        try:
            await self.stat(key)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return False
            raise
        return True

    async def list(self, *filters: str) -> tuple[Snapshot, ...]:
        """Return the snapshots that match any of the filters, or all if there are no filters."""
        request = pb.ListSnapshotsRequest(snapshotter=self.driver, filters=filters)
        responses = self._transport.stream(self._stub.List, request, "list snapshots")
        return tuple([_snapshot_from_proto(info) async for response in responses for info in response.info])

    async def usage(self, key: str) -> SnapshotUsage:
        """Return a snapshot's disk usage. A writable snapshot is measured on each call."""
        request = pb.UsageRequest(snapshotter=self.driver, key=key)
        response = await self._transport.call(
            self._stub.Usage, request, f"get the disk usage of snapshot {key}", SLOW_TIMEOUT_S
        )
        return SnapshotUsage(response.size, response.inodes)

    async def set_labels(self, key: str, labels: Mapping[str, str]) -> Snapshot:
        """Set the given labels on a snapshot, keeping the others. An empty value removes a label."""
        request = pb.UpdateSnapshotRequest(
            snapshotter=self.driver,
            info=pb.Info(name=key, labels=labels),
            update_mask=FieldMask(paths=[f"labels.{name}" for name in labels]),
        )
        operation = f"update the labels of snapshot {key}"
        return _snapshot_from_proto((await self._transport.call(self._stub.Update, request, operation)).info)


class LayerDiffClient:
    """Applies layers to snapshots, and creates layers from them."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = DiffStub(transport.channel)

    async def apply(self, layer: Descriptor, mounts: Sequence[Mount]) -> Descriptor:
        """Unpack a stored layer onto `mounts`. Return its uncompressed descriptor, whose digest is the diff ID.

        This method syncs the files to disk. containerd 1.6 does not sync them, but it does sync its record of a
        committed snapshot, so a power failure would leave an image with truncated files that is never unpacked again.
        """
        request = diff_pb2.ApplyRequest(diff=descriptor_to_proto(layer), mounts=mounts_to_proto(mounts))
        response = await self._transport.call(
            self._stub.Apply, request, f"unpack layer {layer.digest}", _LAYER_TIMEOUT_S
        )
        await flush_layer(layer, mounts)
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
        request = diff_pb2.DiffRequest(
            left=mounts_to_proto(left), right=mounts_to_proto(right), media_type=media_type, ref=ref, labels=labels
        )
        response = await self._transport.call(self._stub.Diff, request, "create a layer", _LAYER_TIMEOUT_S)
        return descriptor_from_proto(response.diff)


def _snapshot_from_proto(message: pb.Info) -> Snapshot:
    return Snapshot(
        message.name,
        message.parent,
        _KINDS.get(message.kind, SnapshotKind.UNKNOWN),
        to_unix_time(message.created_at),
        to_unix_time(message.updated_at),
        dict(message.labels),
    )


async def flush_layer(layer: Descriptor, mounts: Sequence[Mount]) -> None:
    """Sync the files of a layer that have been unpacked onto `mounts` so far."""
    for directory in filter(None, (mount.writable_directory for mount in mounts)):
        try:
            await run_tree_operation(sync_file_system, directory)
        except OSError as error:
            message = f"cannot write layer {layer.digest} to {directory}: {error.strerror}"
            raise SwarmError(Code.FAILED_PRECONDITION, message) from error
