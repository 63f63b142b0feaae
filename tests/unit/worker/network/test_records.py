"""Tests of the on-disk wiring and DNAT route records."""

from __future__ import annotations

from pathlib import Path

import msgspec

from swarmpy.model.networking.network import NetworkRow
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.records import DnatRouteRecord, TaskNetworkConfigStore
from swarmpy.worker.network.task_liveness import PortAddress
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig


def wiring(task_id: str, *networks: str) -> TaskNetworkConfig:
    links = tuple(
        NetworkLink(row=NetworkRow(id=n), address="10.0.0.5", inner=f"eth{i}") for i, n in enumerate(networks)
    )
    return TaskNetworkConfig(task_id=task_id, links=links, way_out="eth9", name_port=53)


def test_records_survive_a_restart(tmp_path: Path) -> None:
    records = TaskNetworkConfigStore(tmp_path / "wiring")
    records.save(wiring("a", "front", "back"))
    records.save(wiring("b", "front"))
    records.save(wiring("c"))
    records.delete("b")
    records.delete("unknown")
    again = TaskNetworkConfigStore(tmp_path / "wiring")
    assert dict(again.rows) == {"a": wiring("a", "front", "back"), "c": wiring("c")}
    assert again.networks() == {"front", "back"}
    assert again.tasks_on("front") == ("a",)


def test_corrupt_record_is_skipped_and_removed(tmp_path: Path) -> None:
    TaskNetworkConfigStore(tmp_path).save(wiring("a"))
    (tmp_path / "b.msgpack").write_bytes(b"\xc1")
    assert list(TaskNetworkConfigStore(tmp_path).rows) == ["a"]
    assert [path.name for path in tmp_path.iterdir()] == ["a.msgpack"]


def test_routes_of_an_earlier_release_default_to_tcp(tmp_path: Path) -> None:
    row = {"entry": ("10.0.0.1", 80), "target": ("10.0.0.2", 20000), "task_id": "t"}
    (tmp_path / "led").write_bytes(msgspec.msgpack.encode([row]))
    assert DnatRouteRecord(tmp_path / "led").read() == {
        DnatRoute(PortAddress("10.0.0.1", 80), PortAddress("10.0.0.2", 20000), "t")
    }
