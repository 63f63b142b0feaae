"""A node notices that the file system of a directory is no longer mounted."""

import os

import pytest

from swarmpy.api.v1.host_paths_pb2 import FindPathsRequest
from swarmpy.model.storage.backup import MAX_UNNAMED_BYTES
from swarmpy.worker.volume.directory_mounts import DirectoryMountLog, has_no_files
from swarmpy.worker.volume.host_paths import NodePathsServicer, PathKind, examine_directories
from tests.support.projects import write_files

ROOT = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"


async def test_an_empty_mount_point_is_not_taken_for_the_directory(tmp_path):
    disk, mountinfo = tmp_path.resolve() / "disk", tmp_path / "mountinfo"
    (disk / "db").mkdir(parents=True)
    path = f"{disk}/db"
    mountinfo.write_text(f"{ROOT}2 1 8:2 / {disk} rw - ext4 /dev/sdb1 rw\n")
    log = DirectoryMountLog(tmp_path, mountinfo)
    assert await examine_directories([path], log) == {path: PathKind.LOCAL_DIRECTORY}
    assert not log.absent_mount(path)

    mountinfo.write_text(ROOT)
    log = DirectoryMountLog(tmp_path, mountinfo)
    assert await examine_directories([path], log) == {path: None}
    assert log.absent_mount(path) == str(disk)

    (disk / "db/copied").touch()
    assert await examine_directories([path], log) == {path: PathKind.LOCAL_DIRECTORY}
    (disk / "db/copied").unlink()
    assert not log.absent_mount(path)


@pytest.mark.parametrize(
    ("files", "expected"),
    [([], True), (["d/.gitkeep", "d/data/.keep"], True), (["d"], False), (["d/a/b/c"], False)],
)
def test_directories_and_placeholders_are_not_files(tmp_path, files, expected):
    write_files(tmp_path, dict.fromkeys(files, ""))
    assert has_no_files(f"{tmp_path}/d") is expected


async def test_only_a_regular_file_counts_as_a_local_file(tmp_path):
    (tmp_path / "database").touch()
    os.mkfifo(tmp_path / "app.pipe")
    kinds = {f"{tmp_path}/database": PathKind.LOCAL_FILE, f"{tmp_path}/app.pipe": PathKind.OTHER}
    assert await examine_directories(kinds, DirectoryMountLog(tmp_path)) == kinds


async def test_a_deploy_learns_that_a_regular_file_is_local(tmp_path):
    (file := tmp_path / "app.sqlite3").touch()
    request = FindPathsRequest(paths=[str(tmp_path), str(file), "/dev/null"])
    assert list((await NodePathsServicer().FindPaths(request, None)).local) == [str(tmp_path), str(file)]


async def test_only_the_requested_directories_are_measured(tmp_path):
    write_files(tmp_path, {"large/a/film": "", "small/photo": "x"})
    os.truncate(tmp_path / "large/a/film", MAX_UNNAMED_BYTES + 1)
    (tmp_path / "link").symlink_to("large")
    paths = [str(tmp_path / name) for name in ("large", "link", "small", "missing")]
    request = FindPathsRequest(paths=[str(tmp_path), *paths], measured=paths)
    assert list((await NodePathsServicer().FindPaths(request, None)).large) == paths[:2]
