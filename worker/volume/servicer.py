"""The Volumes gRPC service on node.sock: a thin adapter over `api`."""

from __future__ import annotations

from typing import Any, cast

from swarmpy.api.v1 import volumes_pb2 as pb
from swarmpy.api.v1 import volumes_pb2_grpc
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.model.storage.volume import LocalVolume
from swarmpy.rpc.convert import to_proto
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.volume.api import VolumeApi

# ruff: noqa: N802  # the methods have the names that the proto gives them


class VolumesServicer(volumes_pb2_grpc.VolumesServicer):
    def __init__(self, api: VolumeApi) -> None:
        self._api = api

    async def Create(self, request: pb.CreateVolumeRequest, context: Any) -> pb.VolumeResponse:
        created = await self._api.create(request.name, dict(request.labels), dict(request.options), request.driver)
        return pb.VolumeResponse(volume=_volume_to_proto(created))

    async def List(self, request: pb.ListVolumesRequest, context: Any) -> pb.ListVolumesResponse:
        response = pb.ListVolumesResponse()
        async for volume in iterate_cooperatively(await self._api.list(sizes=request.sizes)):
            response.volumes.append(_volume_to_proto(volume))
        return response

    async def Get(self, request: pb.GetVolumeRequest, context: Any) -> pb.VolumeResponse:
        return pb.VolumeResponse(volume=_volume_to_proto(await self._api.get(request.name)))

    async def Remove(self, request: pb.RemoveVolumeRequest, context: Any) -> pb.RemoveVolumeResponse:
        await self._api.remove(request.name, force=request.force)
        return pb.RemoveVolumeResponse()

    async def ListOfStack(self, request: pb.StackVolumeRequest, context: Any) -> pb.ListVolumesResponse:
        volumes = await self._api.list_of_stack(request.stack, request.name_prefix)
        return pb.ListVolumesResponse(volumes=map(_volume_to_proto, volumes))

    async def RemoveOfStack(self, request: pb.StackVolumeRequest, context: Any) -> pb.RemoveVolumeResponse:
        kept = await self._api.remove_of_stack(request.stack, request.name_prefix, request.name)
        return pb.RemoveVolumeResponse(kept_as=kept)

    async def Prune(self, request: pb.PruneVolumesRequest, context: Any) -> pb.PruneVolumesResponse:
        filters = PruneFilter(dict(request.labels), dict(request.kept_labels))
        pruned = await self._api.prune(filters, every=request.all)
        return pb.PruneVolumesResponse(names=pruned.names, reclaimed_bytes=pruned.reclaimed_bytes)


def _volume_to_proto(volume: LocalVolume) -> pb.LocalVolume:
    return cast(pb.LocalVolume, to_proto(volume))
