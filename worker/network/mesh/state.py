"""A node's view of the WireGuard mesh, and the files that let it start the mesh while no manager is reachable."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.util.files import make_directory, write_atomic

_KEY_CHARACTERS: Final = 44
_log: Final = structlog.get_logger()


class MeshState(Model, frozen=True):
    """What the managers have told the node `node_id` about the mesh. `config` is None if there is no mesh.

    Attributes:
        own: this node's own peer entry. It is kept even while the managers refuse the node, because the node's
            processes still use the mesh address in it.
        peers: the other admitted nodes, by ID.
        working_endpoints: by public key, the `host:port` at which a peer last responded. For a peer behind NAT, only
            this has the port that its router has mapped.
    """

    node_id: str = ""
    config: MeshConfig | None = None
    own: MeshPeer | None = None
    peers: dict[str, MeshPeer] = msgspec.field(default_factory=dict)
    working_endpoints: dict[str, str] = msgspec.field(default_factory=dict)

    @property
    def data_address(self) -> str:
        """The mesh address that the node must use as its data address; empty if it must not use one."""
        return self.own.address if self.config is not None and self.own is not None and self.own.is_active else ""

    def updated(self, update: EndpointsUpdate) -> MeshState:
        """Return the state after an update from the managers.

        A node stays on the mesh even if the managers report no mesh, as they do after an older snapshot is restored.
        Otherwise its traffic would become plaintext unnoticed. It leaves only if they name its key as retired. Leaving
        erases that key, so a snapshot from before a later conversion cannot name the next one.
        """
        if update.complete and update.mesh is None:
            is_retired = self.own is not None and self.own.public_key == update.retired_mesh_key
            return self if self.data_address and not is_retired else MeshState(self.node_id)
        if not (update.nodes or update.removed_nodes or update.mesh):
            return self
        replaced = {*update.removed_nodes, *(row.node_id for row in update.nodes)}
        peers = {} if update.complete else {key: peer for key, peer in self.peers.items() if key not in replaced}
        peers |= {row.node_id: row.mesh for row in update.nodes if row.mesh is not None}
        own = peers.pop(self.node_id, self.own)
        return replace(self, config=update.mesh or self.config, own=own, peers=peers)


class MeshFiles:
    """The files in `mesh/` in the state directory: the node's WireGuard key and its saved mesh state.

    Autolock does not encrypt them, because a locked node keeps serving traffic and needs its WireGuard key for that.
    """

    def __init__(self, state_dir: Path) -> None:
        self._directory = state_dir / "mesh"
        self._state_path = self._directory / "state.json"
        self._key_path = self._directory / "private-key"

    def load_state(self) -> MeshState | None:
        """Return the saved state, or None if there is none or it is damaged. The managers send it again."""
        try:
            return msgspec.json.decode(self._state_path.read_bytes(), type=MeshState)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            _log.error("mesh_state_unreadable", path=str(self._state_path), error=str(error))
            return None

    def save_state(self, state: MeshState) -> None:
        """Save the state durably. Raises `SwarmError` on a disk error."""
        self._write(self._state_path, msgspec.json.encode(state))

    def load_key(self) -> str:
        """Return the private key, empty if it is missing or damaged. Raises `SwarmError` on a disk error."""
        try:
            key = self._key_path.read_text("ascii", "replace").strip()
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise precondition(f"cannot read {self._key_path}: {error.strerror}") from error
        return key if len(key) == _KEY_CHARACTERS and key.isascii() else ""

    def save_key(self, private_key: str) -> None:
        """Save the private key durably. Raises `SwarmError` on a disk error."""
        self._write(self._key_path, f"{private_key}\n".encode())

    def erase(self) -> None:
        """Delete the key and the state. Raises `SwarmError` on a disk error."""
        try:
            if self._directory.exists():
                shutil.rmtree(self._directory)
        except OSError as error:
            raise precondition(f"cannot delete {self._directory}: {error.strerror}") from error

    def _write(self, path: Path, data: bytes) -> None:
        make_directory(self._directory, mode=0o700)
        write_atomic(path, data)
