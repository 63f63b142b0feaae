"""Tests of a node's view of the mesh, and of its files."""

from __future__ import annotations

import stat
from pathlib import Path

from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress
from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.worker.network.mesh.state import MeshFiles, MeshState

CONFIG = MeshConfig("10.253.0.0/20", 4788, 1420)
KEY = "A" * 43 + "="


def row(number: int, *, is_active: bool = True) -> NodeAddress:
    address = f"10.253.0.{number}"
    return NodeAddress(f"n{number}", address, mesh=MeshPeer(address, f"key{number}", is_active=is_active))


def state_of(*rows: NodeAddress) -> MeshState:
    return MeshState("n1").updated(EndpointsUpdate(1, complete=True, nodes=rows, mesh=CONFIG))


def test_a_peer_is_revoked_by_any_update_that_drops_it() -> None:
    state = state_of(row(1), row(2), row(3))
    assert state.peers.keys() == {"n2", "n3"}
    for update in (
        EndpointsUpdate(2, removed_nodes=("n2",)),
        EndpointsUpdate(2, nodes=(NodeAddress("n2", "192.0.2.2"),)),
        EndpointsUpdate(2, complete=True, nodes=(row(1), row(3)), mesh=CONFIG),
    ):
        assert state.updated(update) == state_of(row(1), row(3))


def test_the_mesh_address_is_used_only_once_the_node_is_active() -> None:
    assert state_of(row(1, is_active=False)).data_address == ""
    assert state_of(row(1)).data_address == "10.253.0.1"


def test_a_node_on_the_mesh_never_falls_back_to_plaintext() -> None:
    state = state_of(row(1), row(2))
    assert state.updated(EndpointsUpdate(2, complete=True)) == state
    assert state.updated(EndpointsUpdate(2, removed_nodes=("n1",))).data_address == "10.253.0.1"


def test_a_node_leaves_the_mesh_only_if_its_own_key_is_retired() -> None:
    state = state_of(row(1))
    assert state.updated(EndpointsUpdate(2, complete=True, retired_mesh_key="an earlier key")) == state
    assert state.updated(EndpointsUpdate(2, complete=True, retired_mesh_key="key1")) == MeshState("n1")


def test_a_mesh_that_is_not_used_yet_can_disappear() -> None:
    assert state_of(row(1, is_active=False)).updated(EndpointsUpdate(2, complete=True)) == MeshState("n1")


def test_files_are_private_and_erased_together(tmp_path: Path) -> None:
    files, state = MeshFiles(tmp_path), state_of(row(1), row(2))
    files.save_key(KEY)
    files.save_state(state)
    assert (files.load_key(), files.load_state()) == (KEY, state)
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")} == {0o700, 0o600}
    files.erase()
    assert (files.load_key(), files.load_state()) == ("", None)


def test_damaged_files_count_as_missing(tmp_path: Path) -> None:
    files = MeshFiles(tmp_path)
    files.save_key(KEY)
    files.save_state(state_of(row(1)))
    for path in (tmp_path / "mesh").iterdir():
        path.write_bytes(b"\xff" * 44)
    assert (files.load_key(), files.load_state()) == ("", None)
