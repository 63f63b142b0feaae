"""The calls that managers may make on this node through a tunnel.

The node enforces this, not the manager. Managers may inspect the node, free its disk space and enter service tasks,
which they created. They may read and replace named volumes, which a service could mount anyway. They may upgrade and
reboot the node, unless its node.toml has opted out. They may store the blobs of swarm images, which are named only by
their digests. They may stop Docker's Compose projects and copy their data, as a service that mounts Docker's socket
could. They may not run, enter or stop standalone containers, replace images with their own data, or change the node's
membership. docs/reference/security.md summarizes them for administrators.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final, TypeAlias

from google.protobuf.message import DecodeError

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid

GetContainer: TypeAlias = Callable[[str], Awaitable[pb.Container]]
RequestCheck: TypeAlias = Callable[[bytes, GetContainer], Awaitable[bytes]]
"""Takes a call's first request and returns the request to send instead, or raises SwarmError."""

_PACKAGE: Final = "/swarmpy.api.v1."


def check_method(method: str) -> None:
    """Raise PERMISSION_DENIED unless managers may call `method` (`/package.Service/Method`)."""
    if method not in _ALLOWED:
        raise _denied_error(f"call {method.removeprefix(_PACKAGE)}")


async def check_first_request(method: str, data: bytes, get_container: GetContainer) -> bytes:
    """Check the first request of a tunneled call, and return it, possibly rewritten. Raises SwarmError to deny it."""
    check = _ALLOWED[method]
    try:
        return data if check is None else await check(data, get_container)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error


async def _task_id(ref: str, get_container: GetContainer) -> str:
    """Return the full id of a task's container. Requests use the id, since a name may later mean another container."""
    container = await get_container(ref)
    if not container.service_id:
        raise _denied_error(f"access {ref}, which is a standalone container and not a service task")
    return container.id


async def _check_task(
    kind: type[pb.ContainerRequest | pb.ContainerLogsRequest | pb.CopyOutRequest],
    data: bytes,
    get_container: GetContainer,
) -> bytes:
    request = kind.FromString(data)
    request.ref = await _task_id(request.ref, get_container)
    return request.SerializeToString()


async def _check_copy_in(data: bytes, get_container: GetContainer) -> bytes:
    request = pb.CopyInRequest.FromString(data)
    request.begin.ref = await _task_id(request.begin.ref, get_container)
    return request.SerializeToString()


async def _check_exec(data: bytes, get_container: GetContainer) -> bytes:
    request = pb.StreamRequest.FromString(data)
    if not request.HasField("exec"):
        raise _denied_error("attach to a container")
    request.exec.ref = await _task_id(request.exec.ref, get_container)
    request.exec.lend_pipes = False  # the caller is on another machine
    return request.SerializeToString()


async def _check_remove(data: bytes, get_container: GetContainer) -> bytes:
    request = pb.RemoveContainerRequest.FromString(data)
    if request.force:
        raise _denied_error("force the removal of a container")
    return request.SerializeToString()


def _denied_error(action: str) -> SwarmError:
    return SwarmError(Code.PERMISSION_DENIED, f"managers may not {action}: run the command on the node itself")


_CHECKS: Final[Mapping[str, RequestCheck | None]] = {
    "Containers/List": None,
    "Containers/Get": None,
    "Containers/Stats": None,
    "Containers/Events": None,
    "Containers/Remove": _check_remove,
    "Containers/Top": partial(_check_task, pb.ContainerRequest),
    "Containers/Diff": partial(_check_task, pb.ContainerRequest),
    "Containers/Logs": partial(_check_task, pb.ContainerLogsRequest),
    "Containers/CopyOut": partial(_check_task, pb.CopyOutRequest),
    "Containers/CopyIn": _check_copy_in,
    "Containers/Attach": _check_exec,
    "TaskAccess/Exec": None,
    "TaskAccess/Dial": None,
    "Images/List": None,
    "Images/Get": None,
    "Images/Pull": None,
    "Images/Remove": None,
    "Images/Prune": None,
    "LocalNetworks/List": None,
    "LocalNetworks/Get": None,
    "LocalNetworks/Remove": None,
    "Machine/Reboot": None,
    "NodeAdoptions/SurveyNode": None,
    "NodeAdoptions/InspectProject": None,
    "NodeAdoptions/PullImage": None,
    "NodeAdoptions/SaveImage": None,
    "NodeAdoptions/TakeOver": None,
    "NodeAdoptions/HandBack": None,
    "NodeBackups/SaveVolumes": None,
    "NodeBackups/VerifyBackup": None,
    "NodeBackups/RestoreFiles": None,
    "NodeBackups/LoadDump": None,
    "NodeImageCopies/PrepareUpload": None,
    "NodeImageCopies/WriteBlob": None,
    "NodeImageCopies/VerifyUpload": None,
    "NodeImageCopies/HoldImage": None,
    "NodeImageCopies/ReadCopy": None,
    "NodeImageCopies/RestoreBlob": None,
    "NodePaths/FindPaths": None,
    "NodePing/MeasurePaths": None,
    "NodeReleases/CheckUpload": None,
    "NodeReleases/UploadArchive": None,
    "NodeReleases/DiscardArchive": None,
    "NodeReleases/StageRelease": None,
    "NodeReleases/SwitchRelease": None,
    "NodeReleases/PruneReleases": None,
    "VolumeData/Prepare": None,
    "VolumeData/Send": None,
    "VolumeData/Receive": None,
    "VolumeData/Swap": None,
    "VolumeData/SetAside": None,
    "VolumeData/Export": None,
    "VolumeData/Import": None,
    "Volumes/List": None,
    "Volumes/Get": None,
    "Volumes/Create": None,
    "Volumes/Remove": None,
    "Volumes/Prune": None,
    "Volumes/ListOfStack": None,
    "Volumes/RemoveOfStack": None,
}
_ALLOWED: Final = {f"{_PACKAGE}{name}": check for name, check in _CHECKS.items()}
