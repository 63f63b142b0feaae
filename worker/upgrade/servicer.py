"""The NodeReleases gRPC service on node.sock. `swarmpy/daemon/installation.py` explains trials."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any, Final

import structlog

from swarmpy.api.v1 import upgrades_pb2 as pb
from swarmpy.api.v1 import upgrades_pb2_grpc
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.installation import FAILURE_RECORD, Installation
from swarmpy.daemon.node_file import read_node_file
from swarmpy.daemon.settings import DATAPLANE, WORKER
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.linux.json_lines import is_listening
from swarmpy.model.cluster.upgrade import NOT_INSTALLED, UPLOADS, UpgradeArchive, upload_name
from swarmpy.rpc.convert import from_proto
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.upgrade import files

# ruff: noqa: N802  # the methods have the names that the proto gives them

SETTLE_S: Final = 2.0
"""How long the worker and the data plane must have run on a new release before the upgrade is confirmed."""
_RELEASE_NAME: Final = re.compile(r"\w[\w.+-]{0,99}", re.ASCII)
_log: Final = structlog.get_logger()


class NodeReleasesServicer(upgrades_pb2_grpc.NodeReleasesServicer):
    """The gRPC service that uploads, unpacks and switches to swarmpy releases on this node, one call at a time.

    `installation` is None unless the node runs from a release archive.
    """

    def __init__(self, state_dir: Path, installation: Installation | None, clock: Clock) -> None:
        self._state_dir, self._installation, self._clock = state_dir, installation, clock
        self._attempt_record = state_dir / UPLOADS / "attempt"
        self._failure_record = state_dir / "run" / FAILURE_RECORD
        self._lock = asyncio.Lock()

    async def CheckUpload(self, request: pb.UploadArchiveRequest, context: Any) -> pb.NodeReleasesResponse:
        with _explaining("store the archive"):  # take no lock: another upload may hold it for minutes
            files.prepare_upload(self._state_dir / upload_name(request.sha256), request.size_bytes)
        return pb.NodeReleasesResponse()

    async def UploadArchive(
        self, requests: AsyncIterator[pb.UploadArchiveRequest], context: Any
    ) -> pb.NodeReleasesResponse:
        # Accept the archive even if this node is not being upgraded, since any manager may have to send it to others.
        first = await anext(requests, pb.UploadArchiveRequest())
        path, chunks = self._state_dir / upload_name(first.sha256), (request.chunk async for request in requests)
        try:
            async with self._exclusively("store the archive"):
                await files.receive_archive(path, first.sha256, first.size_bytes, chunks)
        except SwarmError:
            async for _ in chunks:  # read the rest, or a caller that is still sending may miss the error
                pass
            raise
        return pb.NodeReleasesResponse()

    async def DiscardArchive(self, request: pb.DiscardArchiveRequest, context: Any) -> pb.NodeReleasesResponse:
        async with self._exclusively("remove the archive"):
            (self._state_dir / upload_name(request.sha256)).unlink(missing_ok=True)
        return pb.NodeReleasesResponse()

    async def StageRelease(self, request: pb.UpgradeArchive, context: Any) -> pb.StageReleaseResponse:
        archive = from_proto(request, UpgradeArchive)
        path, release = self._state_dir / upload_name(archive.sha256), _checked_name(archive.release)
        if reason := await self._skip_reason():
            return pb.StageReleaseResponse(skip_reason=reason)
        installation = self._require_installation()
        async with self._exclusively("stage the release"):
            if installation.has_release(release):
                await files.self_test(installation.daemon_of(release), archive.version, self._state_dir)
            elif path.exists():
                await files.unpack_release(installation, archive, path, self._state_dir)
            else:
                raise not_found(f"the archive of {release} has not been uploaded to this node")
        _log.info("release_staged", release=release)
        return pb.StageReleaseResponse(running=installation.running)

    async def SwitchRelease(self, request: pb.SwitchReleaseRequest, context: Any) -> pb.SwitchReleaseResponse:
        installation, release = self._require_installation(), _checked_name(request.release)
        async with self._exclusively("switch the release"):
            status = await self._call_supervisor("status")
            if status["stopping"] or status["release"] != installation.running:
                return pb.SwitchReleaseResponse()  # this worker is about to be replaced
            if installation.running != release:
                # Finish even if cancelled: an attempt that is recorded but not carried out would count as failed.
                await run_to_completion(self._start_trial(installation, request))
                return pb.SwitchReleaseResponse()
            if installation.trial == release and request.may_confirm and self._has_settled(status["processes"]):
                await asyncio.to_thread(installation.confirm_trial)
                _log.info("release_trial_ended", current=installation.current)
            return pb.SwitchReleaseResponse(is_done=installation.current == release)

    async def PruneReleases(self, request: pb.PruneReleasesRequest, context: Any) -> pb.NodeReleasesResponse:
        async with self._exclusively("remove unused releases"):
            await asyncio.to_thread(shutil.rmtree, self._state_dir / UPLOADS, ignore_errors=True)
            if not await self._skip_reason():
                await asyncio.to_thread(files.prune_releases, self._require_installation())
        return pb.NodeReleasesResponse()

    async def _start_trial(self, installation: Installation, request: pb.SwitchReleaseRequest) -> None:
        """Make swarmpyd switch to the requested release, on trial until the leader confirms it.

        Each attempt is recorded on disk. If this attempt is already recorded, the node has tried it and rolled back, so
        raise an error.
        """
        attempt = f"{request.release} {request.attempt}".encode()
        if self._attempt_record.exists() and self._attempt_record.read_bytes() == attempt:
            cause = self._failure_record.read_text() if self._failure_record.exists() else "swarmpyd was restarted"
            raise precondition(
                f"the node rolled back from release {request.release} to {installation.running}, because {cause}; "
                "see `journalctl -u swarmpyd` on that node"
            )
        if installation.current != installation.running or not request.may_restart:
            return  # `current` differs from `running` until an earlier trial has ended
        if reason := await self._skip_reason():
            raise precondition(reason)
        if not installation.has_release(request.release):
            raise precondition(f"release {request.release} is no longer in {installation.releases}")
        self._failure_record.unlink(missing_ok=True)
        make_directory(self._attempt_record.parent, mode=0o700)
        await asyncio.to_thread(write_atomic, self._attempt_record, attempt)
        await self._call_supervisor("switch", release=request.release)

    def _has_settled(self, processes: dict[str, Any]) -> bool:
        """Return whether the node's processes have stayed up for `SETTLE_S`.

        The leader cannot check this, since it hears only from the worker process.
        """
        now_s = self._clock.now()
        is_settled = all(abs(now_s - processes[name]["since"]) >= SETTLE_S for name in (WORKER, DATAPLANE))
        is_running = all(report["state"] in ("running", "stopped") for report in processes.values())
        return is_settled and is_running and is_listening(str(self._state_dir / "run" / "dataplane.sock"))

    async def _skip_reason(self) -> str:
        if self._installation is None:
            return NOT_INSTALLED
        if not read_node_file(self._state_dir).managed_upgrades:  # read now, so that opting out needs no restart
            return "its node.toml sets `managed = false` under [upgrade]: upgrade it by hand"
        if not (await self._call_supervisor("status"))["has_service_manager"]:
            return "systemd does not run its swarmpyd, so it could not return from a failed upgrade: upgrade it by hand"
        return ""

    def _require_installation(self) -> Installation:
        if self._installation is None:
            raise precondition(NOT_INSTALLED)
        return self._installation

    async def _call_supervisor(self, op: str, **fields: Any) -> dict[str, Any]:
        with closing(AsyncSupervisorClient(socket_path(self._state_dir))) as supervisor:
            return await supervisor.call(op, **fields)

    @asynccontextmanager
    async def _exclusively(self, action: str) -> AsyncIterator[None]:
        async with self._lock:
            with _explaining(action):
                yield


@contextmanager
def _explaining(action: str) -> Iterator[None]:
    """Report the disk's errors as FAILED_PRECONDITION, which the leader does not retry."""
    try:
        yield
    except OSError as error:
        raise precondition(f"cannot {action}: {error}") from error
    except SwarmError as error:
        if error.code is Code.RESOURCE_EXHAUSTED:
            raise precondition(f"cannot {action}: {error.message}") from error
        raise


def _checked_name(release: str) -> str:
    if not _RELEASE_NAME.fullmatch(release):
        raise invalid(f"{release!r} is not the name of a release: use only letters, digits and . + - _")
    return release
