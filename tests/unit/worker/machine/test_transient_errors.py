"""Tests that a file unreadable for lack of descriptors or memory is not treated as missing or corrupt."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.worker.machine import transient_errors
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.record import ContainerRecordStore
from swarmpy.worker.task.journal import FileJournal
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.plugins.mounts import PluginMounts
from swarmpy.worker.volume.store import VolumeStore
from tests.support.clock import FakeClock
from tests.unit.worker.task.test_journal import record


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return what takes the last descriptors."""

    def refuse(path: str, flags: int) -> int:
        raise OSError(errno.EMFILE, "Too many open files", path)

    return lambda: monkeypatch.setattr(transient_errors, "open_keeping_atime", refuse)


def files(place: Path) -> set[str]:
    return {str(path.relative_to(place)) for path in place.rglob("*")}


def test_shortage_does_not_make_a_remote_volume_local(tmp_path: Path, short: Callable[[], None]) -> None:
    volumes = VolumeStore(tmp_path, FakeClock())
    volumes.ensure("data", options={"type": "nfs", "device": ":/export", "o": "addr=192.0.2.1"})
    before = files(tmp_path)
    short()
    with pytest.raises(SwarmError, match="Too many open files") as caught:
        volumes.ensure("data")
    assert (caught.value.code, caught.value.retryable, files(tmp_path)) == (Code.UNAVAILABLE, True, before)


async def test_shortage_keeps_the_volume_driver_record(tmp_path: Path, short: Callable[[], None]) -> None:
    mark = tmp_path / "plugged" / "a" / "1.json"
    mark.parent.mkdir(parents=True)
    mark.write_text('{"driver":"plug","volume":"data","place":"/mnt/data"}')
    mounts = PluginMounts(tmp_path, VolumeDrivers((), FakeClock()))
    short()
    with pytest.raises(SwarmError, match="Too many open files"):
        await mounts.release("a")
    assert mark.exists()


def test_shortage_does_not_quarantine_records(tmp_path: Path, short: Callable[[], None]) -> None:
    """The worker ends, and is started anew until there is room: its tasks and containers go on."""
    FileJournal(tmp_path / "tasks").save(record())
    LocalNetworks(tmp_path / "networks").add(Network(id="n", spec=NetworkSpec(name="n")))
    (tmp_path / "containers").mkdir()
    (tmp_path / "containers" / "c.msgpack").touch()
    before = files(tmp_path)
    short()
    for load in (
        FileJournal(tmp_path / "tasks").load,
        lambda: LocalNetworks(tmp_path / "networks"),
        ContainerRecordStore(tmp_path / "containers").load,
    ):
        with pytest.raises(SwarmError, match="Too many open files"):
            load()
    assert files(tmp_path) == before
