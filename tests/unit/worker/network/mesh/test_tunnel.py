"""The tunnel's calls of `wg`, each of which starts a process."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.model.networking.mesh import MeshConfig, MeshDriver, MeshPeer
from swarmpy.worker.network.mesh import tunnel as tunnel_module
from swarmpy.worker.network.mesh.tunnel import PEERLESS_CHECK_INTERVAL_S, MeshTunnel
from swarmpy.worker.network.mesh.wg_config import DeviceConfig
from tests.support.clock import FakeClock

CONFIG = MeshConfig("10.253.0.0/20", 4788, 1420)
OWN, PEERS = MeshPeer("10.253.0.1", "own"), {"other": MeshPeer("10.253.0.2", "other")}


class Rig:
    """A tunnel, and a stand-in for the module `wg`."""

    def __init__(self):
        self.config, self.readings, self.clock = DeviceConfig("", CONFIG.port, {}), 0, FakeClock()
        device = SimpleNamespace(name="mesh", set_up=lambda _address, _mtu: MeshDriver.KERNEL)
        self.tunnel = MeshTunnel(
            device, None, self.clock, working_endpoints={}, sync_supervisor=asyncio.Event().wait, on_driver_exit=list
        )

    def show(self, _device):
        self.readings += 1
        return self.config, {}

    def sync(self, _device, config, _endpoints):
        self.config = config

    async def readings_after(self, *passes):
        for peers in passes:
            await self.tunnel.sync(CONFIG, OWN, peers)
        return self.readings


@pytest.fixture
def rig(monkeypatch):
    monkeypatch.setattr(tunnel_module, "wg", rig := Rig())
    monkeypatch.setattr(tunnel_module, "_probe", lambda _address: None)
    return rig


async def test_a_device_without_peers_is_read_once_a_minute(rig):
    assert await rig.readings_after({}, {}, {}) == 1
    await rig.clock.advance(PEERLESS_CHECK_INTERVAL_S)
    assert await rig.readings_after({}, {}) == 2
    rig.tunnel.close()  # as when wireguard-go has exited
    assert await rig.readings_after({}) == 3


async def test_a_device_with_peers_is_read_in_every_pass(rig):
    assert await rig.readings_after({}, PEERS, PEERS, PEERS) == 4


async def test_a_peer_is_removed_right_after_it_was_added(rig):
    await rig.readings_after({}, PEERS, {})
    assert rig.config.peers == {}
