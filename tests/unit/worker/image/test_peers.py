"""Tests of the order in which the holders of a swarm image are tried."""

from __future__ import annotations

import grpc.aio

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.registry.manifests import Descriptor
from swarmpy.worker.image.peers import PeerReader


class EmptyBlobHolder:
    """The stub of a holder, and its call."""

    def ReadBlob(self, request: pb.ReadBlobRequest) -> EmptyBlobHolder:  # noqa: N802  # the RPC's name
        return self

    async def read(self) -> object:
        return grpc.aio.EOF

    def cancel(self) -> None: ...


async def test_an_unreachable_holder_is_tried_last() -> None:
    location = pb.ImageLocation(sources=[pb.ImageSource(node_id=node_id) for node_id in ("a", "b")])
    tried: list[str] = []

    def connect(source: pb.ImageSource) -> EmptyBlobHolder:
        tried.append(source.node_id)
        return EmptyBlobHolder()

    unreachable: set[str] = set()
    reader = PeerReader(None, "sha256:1", location, connect, lambda: frozenset(unreachable))
    for lost in ("", "a", "b"):
        unreachable.update(lost)
        assert [chunk async for chunk in reader.blob(None, Descriptor("", "sha256:2", 0))] == []
    assert tried == ["a", "b", "a"]
