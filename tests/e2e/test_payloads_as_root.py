"""The parts of a node's secret and config storage that only root has: file owners, and a tmpfs."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.daemon.payloads import delete_all
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.worker.secrets.files import FileReader
from swarmpy.worker.volume.mount_syscalls import mount
from tests.unit.swarmpy.daemon.test_payloads import filled
from tests.unit.worker.secrets.test_files import A, Node, seeing

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root")]


async def test_each_task_gets_its_own_owner_and_mode(tmp_path: Path) -> None:
    node = Node(tmp_path)
    other = FileReference(source="a", payload="a.1", uid="1000", gid="1001", mode=0o640)
    first, second = await node.provide("one", A), await node.provide("two", other)
    assert node.fetched == ["a.1"]
    stat = second["/a"].stat()
    assert (stat.st_uid, stat.st_gid, stat.st_mode & 0o7777) == (1000, 1001, 0o640)
    assert first["/a"].stat().st_uid == 0
    assert second["/a"].read_bytes() == first["/a"].read_bytes()


@pytest.mark.parametrize(
    ("settings", "reader", "owner"),
    [
        ({"mode": 0o440}, FileReader(1000, 1001), (0, 1001)),
        ({"mode": 0o400}, FileReader(1000, 0), (1000, 0)),
        ({"mode": 0o440}, FileReader(1000, 1001, (0,)), (0, 0)),
        ({"mode": 0o444}, FileReader(1000, 1001), (0, 0)),
        ({"mode": 0o400}, FileReader(0, 5), (0, 0)),
        ({"mode": 0o400, "gid": "65534"}, FileReader(1000, 1001), (0, 65534)),
    ],
)
async def test_a_file_without_an_owner_goes_to_a_user_that_could_not_read_it(tmp_path, settings, reader, owner):
    assignment = seeing("one", FileReference(source="a", payload="a.1", **settings))
    stat = (await Node(tmp_path).files.provide(assignment, reader=reader))["/a"].stat()
    assert (stat.st_uid, stat.st_gid, stat.st_mode & 0o777) == (*owner, settings["mode"])


def test_forgetting_payloads_unmounts_their_tmpfs(tmp_path: Path) -> None:
    directory = tmp_path / "payloads"
    directory.mkdir()
    mount("tmpfs", str(directory), "tmpfs", 0, "")
    assert delete_all(str(filled(directory))) == ""
    assert not list(tmp_path.iterdir())
