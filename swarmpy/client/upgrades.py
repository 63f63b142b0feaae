"""Client calls for upgrades of the whole cluster, and for the releases that are installed on one node."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import upgrades_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeAction, UpgradeArchive
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.upgrades_pb2_grpc import NodeReleasesAsyncStub, UpgradesAsyncStub  # only in the type stubs

_MAX_PARALLEL_CHECKS: Final = 16
_CHUNK_BYTES: Final = 1024 * 1024
_UPLOAD_TIMEOUT_S: Final = 1800.0
_STAGE_TIMEOUT_S: Final = 300.0
_PRUNE_TIMEOUT_S: Final = 60.0


class NodeReleases:
    """The calls that upgrade a single node. Only `Upgrades` and the leader use them; they are not a stable API."""

    def __init__(self, stub: NodeReleasesAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def upload(self, path: Path, sha256: str) -> None:
        try:
            file = await asyncio.to_thread(path.open, "rb")
        except OSError as error:
            raise not_found(f"cannot read {path}: {error.strerror}") from error

        first = pb.UploadArchiveRequest(sha256=sha256, size_bytes=os.fstat(file.fileno()).st_size)

        async def requests() -> AsyncIterator[pb.UploadArchiveRequest]:
            yield first
            while chunk := await asyncio.to_thread(file.read, _CHUNK_BYTES):
                yield pb.UploadArchiveRequest(chunk=chunk)

        with file:
            await self._call(self._stub.CheckUpload, first)
            await self._call.upload(self._stub.UploadArchive, requests(), _UPLOAD_TIMEOUT_S)

    async def find_space_problem(self, archive: UpgradeArchive, size_bytes: int) -> str:
        """Return an error message if the node lacks the disk space to store and unpack a release archive.

        The result is empty if the node has enough space, or does not need the archive.
        """
        request = pb.UploadArchiveRequest(sha256=archive.sha256, size_bytes=size_bytes + archive.needed_bytes)
        try:
            await self._call(self._stub.CheckUpload, request)
        except SwarmError as error:
            # Ignore other errors: the managers handle a node that does not respond.
            if error.code is Code.FAILED_PRECONDITION and await self._needs_upload(archive):
                return error.message
        return ""

    async def _needs_upload(self, archive: UpgradeArchive) -> bool:
        """Return whether the node needs the archive.

        It does not if it already has the release, or if the managers do not upgrade this node.
        """
        try:
            await self.stage(archive)
        except SwarmError as error:
            return error.code is Code.NOT_FOUND
        return False

    async def discard(self, sha256: str) -> None:
        await self._call(self._stub.DiscardArchive, pb.DiscardArchiveRequest(sha256=sha256))

    async def stage(self, archive: UpgradeArchive) -> tuple[str, str]:
        """Have the node prepare a release archive for an upgrade.

        Return the release that the node runs now, and the reason why it skipped the archive (empty if it did not).
        """
        request = pb.UpgradeArchive()
        fill(request, archive)
        response = await self._call(self._stub.StageRelease, request, _STAGE_TIMEOUT_S)
        return response.running, response.skip_reason

    async def switch(self, release: str, attempt: int, *, may_restart: bool, may_confirm: bool) -> bool:
        """Ask the node to switch to a release, and return whether the switch is complete."""
        request = pb.SwitchReleaseRequest(
            release=release, attempt=attempt, may_restart=may_restart, may_confirm=may_confirm
        )
        return (await self._call(self._stub.SwitchRelease, request)).is_done

    async def prune(self) -> None:
        await self._call(self._stub.PruneReleases, pb.PruneReleasesRequest(), _PRUNE_TIMEOUT_S)


class Upgrades:
    """The calls for cluster-wide upgrades (`client.upgrades`).

    The managers carry out an upgrade. Only admins may start or control it.
    """

    def __init__(self, stub: UpgradesAsyncStub, call: Caller, on_node: Callable[[str], NodeReleases]) -> None:
        self._stub = stub
        self._call = call
        self._on_node = on_node

    async def get(self, *, timeout_s: float | None = None) -> Upgrade | None:
        """Return the latest upgrade, or None if there has been none."""
        response = await self._call(self._stub.GetUpgrade, pb.GetUpgradeRequest(), timeout_s)
        return from_proto(response.upgrade, Upgrade) if response.HasField("upgrade") else None

    async def check(self, archives: Iterable[UpgradeArchive], *, unlock_key: str = "") -> None:
        """Raise the error with which `start` would refuse these archives, if any."""
        await self._call(self._stub.StartUpgrade, self._request(archives, unlock_key, dry_run=True))

    async def check_space(self, archives: Mapping[UpgradeArchive, Path], nodes: Iterable[Node]) -> None:
        """Raise FAILED_PRECONDITION if any node lacks disk space for the upgrade.

        The error lists each such node and the space that it needs.
        """
        plan, limit = Upgrade(UPGRADE_ID, archives=tuple(archives)), asyncio.Semaphore(_MAX_PARALLEL_CHECKS)
        sizes = {archive: path.stat().st_size for archive, path in archives.items()}

        async def check(node: Node) -> str:
            if not node.is_ready or (archive := plan.archive_for(node)) is None:
                return ""
            async with limit:
                return await self._on_node(node.id).find_space_problem(archive, sizes[archive])

        if problems := list(filter(None, await asyncio.gather(*map(check, nodes)))):
            raise precondition("\n".join(problems))

    async def start(
        self, archives: Mapping[UpgradeArchive, Path], managers: Iterable[str], *, unlock_key: str = ""
    ) -> Upgrade:
        """Upload the archives and start the upgrade, or resume the one that has the same archives.

        Args:
            managers: the ids of all managers. Each gets the archives, so that any of them can lead the upgrade.
            unlock_key: required if the managers are autolocked.
        """
        uploaded: list[tuple[NodeReleases, str]] = []
        try:
            for releases in map(self._on_node, managers):
                for archive, path in archives.items():
                    await releases.upload(path, archive.sha256)
                    uploaded.append((releases, archive.sha256))
            response = await self._call(self._stub.StartUpgrade, self._request(archives, unlock_key, dry_run=False))
        except SwarmError:
            with contextlib.suppress(SwarmError):  # the first error is the one to report
                if (upgrade := await self.get()) is None or upgrade.has_ended:
                    for releases, sha256 in uploaded:
                        await releases.discard(sha256)
            raise
        return from_proto(response.upgrade, Upgrade)

    async def control(self, action: UpgradeAction, *, timeout_s: float | None = None) -> Upgrade:
        """Resume, roll back or finalize the current upgrade. Resuming and rolling back also retry skipped nodes."""
        request = pb.ControlUpgradeRequest(request_id=self._call.request_id(), action=action)
        return from_proto((await self._call(self._stub.ControlUpgrade, request, timeout_s)).upgrade, Upgrade)

    def _request(self, archives: Iterable[UpgradeArchive], unlock_key: str, *, dry_run: bool) -> pb.StartUpgradeRequest:
        request = pb.StartUpgradeRequest(request_id=self._call.request_id(), unlock_key=unlock_key, dry_run=dry_run)
        for archive in archives:
            fill(request.archives.add(), archive)
        return request
