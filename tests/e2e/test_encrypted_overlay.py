"""Tasks on an encrypted overlay network across two hosts can communicate, and the traffic is unreadable on the wire."""

from __future__ import annotations

import asyncio
import socket

import pytest

from swarmpy.docker_json.identifiers import default_task_hostname
from tests.support.overlay_swarm import SERVE, OverlaySwarm, address, service

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "ipsec", "nft")]

ALL_PROTOCOLS, IP = 0x0003, 0x0800
UDP, ESP = 17, 50
TUNNELS = (4789, 4790)


async def test_encrypted_overlay_across_two_hosts() -> None:
    async with OverlaySwarm(2) as swarm:
        network = await swarm.create_network("hidden", options={"encrypted": ""})
        await swarm.create(service("web", network, command=SERVE, replicas=2))
        one, other = await swarm.running("web", 2)
        assert one.node_id != other.node_id
        with swarm.on_host(swarm.nodes[0], lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)) as wire:
            wire.bind(("eth0", ALL_PROTOCOLS))  # a socket for one protocol would miss outgoing packets

            async def answers() -> bool:
                return swarm.get(one, address(other, network)) == default_task_hostname(other.id)

            await swarm.until(answers, what="one task reaches the other")
            large = ("ping", "-c", "1", "-W", "5", "-s", "4000", address(other, network))
            assert swarm.run_in(one, *large).returncode == 0
            packets = heard(wire)
        senders = {socket.inet_ntoa(packet[12:16]) for packet in packets if packet[9] == ESP}
        assert senders == {node.address for node in swarm.nodes}
        assert not any(default_task_hostname(other.id).encode() in packet for packet in packets), "what it answers"
        plain = [packet for packet in packets if packet[9] == UDP and int.from_bytes(packet[22:24], "big") in TUNNELS]
        assert plain == []
        assert "mtu 1408" in swarm.run_in(one, "ip", "link").stdout
        with swarm.dropping(swarm.nodes[1], f"meta l4proto {ESP}"):
            await swarm.until_ping("overlay-blocked")
        await swarm.until_ping("ok")

        await asyncio.to_thread(swarm.nodes[0].kill, "worker")
        assert swarm.get(one, address(other, network)) == default_task_hostname(other.id), "it needs no worker"
        await swarm.client.services.scale("web", 4)
        tasks = await swarm.running("web", 4)

        async def all_answer() -> bool:
            return all(swarm.get(one, address(task, network)) == default_task_hostname(task.id) for task in tasks)

        await swarm.until(all_answer, what="new tasks are reached, too")
        await swarm.remove("web")


def heard(wire: socket.socket) -> list[bytes]:
    """Return the IPv4 packets that have passed."""
    wire.setblocking(False)
    packets = []
    while True:
        try:
            packet, (_, protocol, *_) = wire.recvfrom(1 << 16)
        except BlockingIOError:
            return packets
        if protocol == IP:
            packets.append(packet)
