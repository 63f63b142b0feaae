"""A simulated node's part in the mesh: it reports a key, sets up its device, and switches its address when told."""

from __future__ import annotations

import base64
import hashlib

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.mesh import MeshConfig, MeshDriver, MeshPeer, MeshReport


def key_of(name: str) -> str:
    return base64.b64encode(hashlib.sha256(name.encode()).digest()).decode()


class MeshDevice:
    def __init__(self, name: str) -> None:
        self._name = name
        self.key, self.underlay_mtu, self.problem, self.driver = key_of(name), 1500, "", MeshDriver.KERNEL
        self.config: MeshConfig | None = None
        self.peers: dict[str, MeshPeer] = {}
        self.data_addr = name

    @property
    def report(self) -> MeshReport:
        report = MeshReport(problem=self.problem)
        if self.config is None:
            return report
        own = self.peers.get(self._name)
        address = own.address if own and not self.problem else ""
        return replace(report, public_key=self.key, underlay_mtu=self.underlay_mtu, driver=self.driver, address=address)

    def apply(self, update: EndpointsUpdate) -> None:
        if update.mesh is None:
            if update.retired_mesh_key == self.key:
                self.key = key_of(self.key)
                self.config, self.peers = None, {}
            elif update.complete and self.data_addr == self._name:
                self.config, self.peers = None, {}
            return
        self.config = update.mesh
        changed = {*update.removed_nodes, *(row.node_id for row in update.nodes)}
        kept = {} if update.complete else {key: peer for key, peer in self.peers.items() if key not in changed}
        self.peers = kept | {row.node_id: row.mesh for row in update.nodes if row.mesh}

    def tick(self) -> None:
        own = self.peers.get(self._name)
        if own is not None and own.is_active and not self.problem:
            self.data_addr = own.address
        elif self.config is None:
            self.data_addr = self._name
