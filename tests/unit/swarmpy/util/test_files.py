"""Tests of file operations on a full or read-only disk."""

from __future__ import annotations

import errno
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.network.records import TaskNetworkConfigStore
from swarmpy.worker.network.wiring import TaskNetworkConfig
from swarmpy.worker.standalone.local.addresses import with_subnet
from swarmpy.worker.standalone.local.store import LocalNetworks


def test_write_to_read_only_disk_is_reported(tmp_path: Path) -> None:
    """One that is read-only lets nobody delete what was never made, either."""
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(SwarmError, match="cannot write"):
        write_atomic(tmp_path / "file" / "record", b"1")


def test_mkdir_on_full_disk_is_resource_exhausted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: Path, *_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", str(path))

    monkeypatch.setattr(Path, "mkdir", refuse)
    network = with_subnet(Network(id="n1", spec=NetworkSpec(name="front")), IPv4Network("10.5.0.0/29"))
    writes = (
        partial(make_directory, tmp_path / "new"),
        partial(TaskNetworkConfigStore(tmp_path / "new").save, TaskNetworkConfig(task_id="a")),
        partial(LocalNetworks(tmp_path / "new").add, network),
    )
    for write in writes:
        with pytest.raises(SwarmError, match=r"cannot create the directory .*new: No space left") as refused:
            write()
        assert refused.value.code is Code.RESOURCE_EXHAUSTED
