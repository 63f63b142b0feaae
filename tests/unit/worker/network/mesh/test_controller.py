"""The mesh's controller, with a fake tunnel."""

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.mesh import MeshDriver
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.network.mesh import guards, support, tunnel, underlay
from swarmpy.worker.network.mesh.controller import MeshController
from swarmpy.worker.network.mesh.endpoint_choice import EndpointSelector
from swarmpy.worker.network.mesh.state import MeshFiles
from tests.support.clock import FakeClock
from tests.unit.worker.network.mesh.test_state import row, state_of


class FakeTunnel:
    public_key, driver, connected = "key1", MeshDriver.USERSPACE, frozenset()

    def __init__(self):
        self.selector, self.peers = EndpointSelector({}), None

    async def ensure_key(self, peers):
        pass

    async def sync(self, config, own, peers):
        self.peers = set(peers)


async def test_a_removed_node_is_revoked_while_the_running_wireguard_go_is_uninstalled(tmp_path, monkeypatch):
    fake = FakeTunnel()
    monkeypatch.setattr(tunnel, "MeshTunnel", lambda *arguments, **options: fake)
    monkeypatch.setattr(guards, "install_guards", lambda table, key, layout, ports: None)
    monkeypatch.setattr(underlay, "range_problem", lambda subnet, device: "")
    monkeypatch.setattr(support, "mesh_unsupported_reason", lambda address: support.NO_DRIVER)
    MeshFiles(tmp_path).save_state(state_of(row(1), row(2), row(3)))
    node_env = NodeEnvironment(tmp_path, "127.0.0.1", "10.253.0.1", "n1", "boot", underlay_addr="127.0.0.1")
    controller, removal = MeshController(node_env, "key", FakeClock()), EndpointsUpdate(2, removed_nodes=("n2",))
    controller.apply_update(removal)
    monkeypatch.setattr(controller, "pause", lambda: None)  # this machine has none of the saved addresses
    await controller.restore()
    assert fake.peers == {"n3"}
    assert controller.report.problem == support.NO_DRIVER
