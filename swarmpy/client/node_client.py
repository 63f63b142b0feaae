"""Calls to any node's own API, which a manager relays through a tunnel."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property, partial
from types import ModuleType
from typing import TYPE_CHECKING, Any

import msgspec

from swarmpy.client.call import Caller
from swarmpy.client.transport import ClientTransport
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.networking.ping import PathMeasurement
from swarmpy.model.storage.host_paths import FoundPaths
from swarmpy.rpc.status import NODE_KEY

if TYPE_CHECKING:
    from swarmpy.client.adoptions import NodeAdoptions
    from swarmpy.client.backups import NodeBackups
    from swarmpy.client.containers import Containers
    from swarmpy.client.images import Images
    from swarmpy.client.local_networks import LocalNetworks
    from swarmpy.client.swarm_images import NodeImageCopies
    from swarmpy.client.task_access import TaskAccess
    from swarmpy.client.upgrades import NodeReleases
    from swarmpy.client.volume_data import VolumeData
    from swarmpy.client.volumes import Volumes

MAX_REF_BYTES = 255


class NodeClient:
    """The containers, images, volumes and local networks of one node of the cluster; see `Client.on_node`.

    The node allows only some calls (see security.md in the manual) and refuses the others with PERMISSION_DENIED.
    """

    def __init__(self, ref: str, transport: ClientTransport, call: Caller, *metadata: tuple[str, bytes]) -> None:
        encoded = ref.encode(errors="replace")
        if not 0 < len(encoded) <= MAX_REF_BYTES:
            raise invalid(f"a node's name or id must have 1 to {MAX_REF_BYTES} bytes: see `swarmpy node ls`")
        self._metadata = ((NODE_KEY, encoded), *metadata)
        self._transport = transport
        self._call = call.for_node(ref)

    @cached_property
    def containers(self) -> Containers:
        from swarmpy.api.v1 import containers_pb2
        from swarmpy.client.containers import Containers

        return Containers(self._stub(containers_pb2, "Containers"), self._call)

    @cached_property
    def images(self) -> Images:
        from swarmpy.api.v1 import images_pb2
        from swarmpy.client.images import Images

        return Images(self._stub(images_pb2, "Images"), self._call)

    @cached_property
    def image_copies(self) -> NodeImageCopies:
        from swarmpy.api.v1 import swarm_images_pb2
        from swarmpy.client.swarm_images import NodeImageCopies

        return NodeImageCopies(self._stub(swarm_images_pb2, "NodeImageCopies"), self._call)

    @cached_property
    def local_networks(self) -> LocalNetworks:
        from swarmpy.api.v1 import local_networks_pb2
        from swarmpy.client.local_networks import LocalNetworks

        return LocalNetworks(self._stub(local_networks_pb2, "LocalNetworks"), self._call)

    @cached_property
    def volumes(self) -> Volumes:
        from swarmpy.api.v1 import volumes_pb2
        from swarmpy.client.volumes import Volumes

        return Volumes(self._stub(volumes_pb2, "Volumes"), self._call)

    @cached_property
    def volume_data(self) -> VolumeData:
        from swarmpy.api.v1 import transfers_pb2
        from swarmpy.client.volume_data import VolumeData

        return VolumeData(self._stub(transfers_pb2, "VolumeData"), self._call)

    @cached_property
    def adoptions(self) -> NodeAdoptions:
        from swarmpy.api.v1 import adoptions_pb2
        from swarmpy.client.adoptions import NodeAdoptions

        return NodeAdoptions(self._stub(adoptions_pb2, "NodeAdoptions"), self._call)

    @cached_property
    def backups(self) -> NodeBackups:
        from swarmpy.api.v1 import backups_pb2
        from swarmpy.client.backups import NodeBackups

        return NodeBackups(self._stub(backups_pb2, "NodeBackups"), self._call)

    @cached_property
    def task_access(self) -> TaskAccess:
        from swarmpy.api.v1 import task_access_pb2
        from swarmpy.client.task_access import TaskAccess

        return TaskAccess(self._stub(task_access_pb2, "TaskAccess"), self._call)

    @cached_property
    def releases(self) -> NodeReleases:
        from swarmpy.api.v1 import upgrades_pb2
        from swarmpy.client.upgrades import NodeReleases

        return NodeReleases(self._stub(upgrades_pb2, "NodeReleases"), self._call)

    async def order_reboot(self, boot_id: str) -> str:
        """Reboot the node without a drain if its boot ID is still `boot_id`. Return the reason if it refuses.

        This call is for the leader, and is not a stable API. Use `Nodes.reboot`.
        """
        from swarmpy.api.v1 import node_pb2

        request = node_pb2.RebootRequest(boot_id=boot_id)
        response: node_pb2.RebootResponse = await self._call(self._stub(node_pb2, "Machine").Reboot, request)
        return response.refusal

    async def examine_paths(self, paths: Sequence[str], measured: Sequence[str], *, timeout_s: float) -> FoundPaths:
        """Return the paths that exist on the node, and what they are.

        This call is for managers, and is not a stable API. Use `HostPaths.locate`.
        """
        from swarmpy.api.v1 import host_paths_pb2

        request = host_paths_pb2.FindPathsRequest(paths=paths, measured=measured)
        response = await self._call(self._stub(host_paths_pb2, "NodePaths").FindPaths, request, timeout_s)
        return FoundPaths(*map(frozenset, (response.found, response.local, response.empty, response.large)))

    async def measure_paths(
        self, source: str, targets: Sequence[tuple[str, bool]], *, timeout_s: float | None = None
    ) -> list[PathMeasurement]:
        """Have the node probe each address from `source`, and test its MTU if the flag is set.

        This call is for managers, and is not a stable API. Use `Ping.nodes`.
        """
        from swarmpy.api.v1 import ping_pb2

        request = ping_pb2.MeasurePathsRequest(source=source)
        for address, test_mtu in targets:
            request.targets.add(address=address, test_mtu=test_mtu)
        response = await self._call(self._stub(ping_pb2, "NodePing").MeasurePaths, request, timeout_s)
        try:
            paths = msgspec.msgpack.decode(response.paths, type=list[PathMeasurement])
        except msgspec.DecodeError as error:
            raise SwarmError(Code.CORRUPT, f"cannot decode the node's measurements: {error}") from error
        if len(paths) != len(targets):
            raise SwarmError(Code.CORRUPT, f"the node has measured {len(paths)} paths instead of {len(targets)}")
        return paths

    def _stub(self, messages: ModuleType, service: str) -> Any:
        return _StubWithMetadata(self._transport.control(messages, service), self._metadata)


class _StubWithMetadata:
    """Wraps a gRPC stub so that every call carries the given metadata."""

    def __init__(self, stub: Any, metadata: tuple[tuple[str, bytes], ...]) -> None:
        self._stub = stub
        self._metadata = metadata

    def __getattr__(self, method: str) -> Any:
        return partial(getattr(self._stub, method), metadata=self._metadata)
