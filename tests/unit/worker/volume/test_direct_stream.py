"""The direct connection between the nodes of a move, over real TLS, with stand-ins for the sending rsync."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from swarmpy.security.identity import Identity
from swarmpy.worker.volume.peers import REQUEST_BYTES, SenderDialer, VolumePeerServicer
from swarmpy.worker.volume.programs import Sink
from tests.support.ports import free_port
from tests.support.raft_cluster import CertificateIssuer
from tests.support.volume_peers import serve_volume_peer

ISSUER = CertificateIssuer(time.time())
OLD, NEW = ISSUER.identity("old"), ISSUER.identity("new", NodeRole.WORKER)


@pytest.fixture
async def sender() -> AsyncIterator[VolumePeerServicer]:
    async with serve_volume_peer(OLD) as servicer:
        yield servicer


async def echo(source: AsyncIterator[bytes], sink: Sink) -> None:
    async for chunk in source:
        await sink(chunk)
        if chunk.endswith(b"exit"):
            return


async def can_connect(offer: pb.DirectOffer, identity: Identity = NEW) -> bool:
    async with SenderDialer(lambda: identity).connect("t1", offer) as stream:
        return stream is not None


async def test_the_last_output_arrives_although_the_receiver_keeps_writing(sender: VolumePeerServicer) -> None:
    data = os.urandom(3 * REQUEST_BYTES) + b"exit"
    with sender.offer("new", echo) as offer:
        async with SenderDialer(lambda: NEW).connect("t1", offer) as stream:
            await stream.write(data)
            await stream.write(bytes(12 * 2**20))  # more than the flow control window
            assert b"".join([chunk async for chunk in stream.chunks()]) == data


async def test_only_the_new_node_can_read_a_volume_and_only_once(sender: VolumePeerServicer) -> None:
    foreign = ISSUER.identity("new", cluster_id="other")
    others = (
        ISSUER.identity("third", NodeRole.WORKER),
        ISSUER.identity("third", NodeRole.MANAGER),
        replace(foreign, cluster_id=NEW.cluster_id),  # the certificate is of another cluster with the same CA
    )
    with sender.offer("new", echo) as offer:
        assert [await can_connect(offer, identity) for identity in others] == [False, False, False]
        assert not await can_connect(
            pb.DirectOffer(pass_id=b"1", node_id="old", is_manager=True, address=offer.address)
        )
        assert [await can_connect(offer), await can_connect(offer)] == [True, False]


async def test_a_volume_cannot_be_read_after_its_pass(sender: VolumePeerServicer) -> None:
    with sender.offer("new", echo) as offer:
        pass
    assert not await can_connect(offer)


async def test_the_receiver_accepts_only_the_node_that_has_made_the_offer(sender: VolumePeerServicer) -> None:
    with sender.offer("new", echo) as offer:
        offer.node_id = "third"
        assert not await can_connect(offer)


async def test_the_end_of_a_pass_stops_the_sender_and_is_not_taken_for_the_end_of_the_data(
    sender: VolumePeerServicer,
) -> None:
    stopped, dialer = asyncio.Event(), SenderDialer(lambda: NEW)

    async def send_part(source: AsyncIterator[bytes], sink: Sink) -> None:
        try:
            await sink(b"part")
            await asyncio.Event().wait()
        finally:
            stopped.set()

    with ExitStack() as leaders_call:
        async with dialer.connect("t1", leaders_call.enter_context(sender.offer("new", send_part))) as stream:
            chunks = stream.chunks()
            assert await anext(chunks) == b"part"
            leaders_call.close()
            with pytest.raises(SwarmError, match="lost the connection to the old node") as raised:
                await anext(chunks)
    assert raised.value.code is Code.UNAVAILABLE and stopped.is_set()
    with sender.offer("new", echo) as offer:
        async with dialer.connect("t1", offer) as stream:
            assert stream is None


async def test_a_failed_connection_is_not_tried_again_until_the_next_transfer(sender: VolumePeerServicer) -> None:
    dialer, closed = SenderDialer(lambda: NEW), pb.DirectOffer(pass_id=b"1", address=f"127.0.0.1:{free_port()}")
    with sender.offer("new", echo) as offer:
        for transfer_id, offered, is_direct in (("t1", closed, False), ("t1", offer, False), ("t2", offer, True)):
            async with dialer.connect(transfer_id, offered) as stream:
                assert (stream is not None) == is_direct


async def test_a_pass_is_relayed_if_the_sender_has_no_port() -> None:
    with VolumePeerServicer(lambda: OLD).offer("new", echo) as not_listening:
        assert not_listening is None
    assert not await can_connect(pb.RsyncHeader().offer)
