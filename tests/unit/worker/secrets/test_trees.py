"""Uploaded files on a node: unpacked once for each task, within limits, with mount points, and removed with it."""

import os
import stat

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.payloads import READ_ONLY_ARCHIVE, WRITABLE_ARCHIVE
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, Mount
from swarmpy.model.validate.container import check_files
from swarmpy.util.archive.file_tree import TreeEntry, pack_tree
from swarmpy.worker.executor.container.mount_points import create_mount_points
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.secrets import store
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.trees import WritableCopies, WritableTree
from tests.support.container_tasks import task
from tests.support.executor_harness import node_facts

OWNER = (os.getuid(), os.getgid())
TREE = [TreeEntry(b"", stat.S_IFDIR | 0o755), TreeEntry(b"run", stat.S_IFREG | 0o755, b"script")]
PARTS = {f"app{name}.1": data for name, data in pack_tree(TREE, 16).items()}


def parts_at(target, mode=READ_ONLY_ARCHIVE):
    return [
        FileReference(name, target, mode=mode, payload=name, archive_part=number)
        for number, name in enumerate(PARTS, 1)
    ]


@pytest.fixture
def files(tmp_path):
    async def fetch(payload):
        return PARTS[payload]

    data = store.SecretAndConfigDataStore(tmp_path / "payloads", in_memory=False)
    return TaskSecretAndConfigFiles(data, fetch, node_facts)


async def test_a_second_preparation_keeps_the_tree_that_a_container_may_have_mounted(files, tmp_path):
    assignment, inodes = task("t", secrets=tuple(reversed(parts_at("/app")))), set()
    for _ in range(2):
        assert await files.provide(assignment) == {}
        script = (await files.unpack(assignment, OWNER, WritableCopies(tmp_path)))["/app"] / "run"
        inodes.add((script.stat().st_ino, script.stat().st_mtime_ns))
    assert (len(inodes), script.read_text(), stat.S_IMODE(script.stat().st_mode)) == (1, "script", 0o755)
    await files.delete_unpacked("t")
    assert not script.exists()
    files.release("t")
    assert not (tmp_path / "payloads").exists()


async def test_a_writable_copy_is_on_disk_and_outlasts_the_secrets(files, tmp_path):
    assignment = task("t", secrets=(*parts_at("/conf"), *parts_at("/app", WRITABLE_ARCHIVE)))
    await files.provide(assignment)
    trees = await files.unpack(assignment, OWNER, copies := WritableCopies(tmp_path))
    assert trees["/conf"].is_relative_to(tmp_path / "payloads")
    files.release("t")
    assert (trees["/app"] / "run").stat().st_mtime_ns == copies.root.stat().st_mtime_ns
    assert stat.S_IMODE(copies.root.stat().st_mode) == 0o700


@pytest.mark.parametrize(
    ("target", "uid", "mode"),
    [("/app", 0, 0o777), ("/app", 1000, 0o755), ("/etc/logrotate.d", 0, 0o755), ("/root/.ssh", 0, 0o755)],
)
def test_directories_are_open_to_the_users_that_root_may_drop_to(target, uid, mode):
    assert WritableTree(target, 0).directory_mode(uid) == mode


async def test_the_limits_apply_to_all_archives_of_a_task_together(files, tmp_path, monkeypatch):
    monkeypatch.setattr(store, "MAX_BYTES", 10)
    assignment = task("t", secrets=(*parts_at("/a"), *parts_at("/b")))
    await files.provide(assignment)
    with pytest.raises(SwarmError, match="at most"):
        await files.unpack(assignment, OWNER, WritableCopies(tmp_path))
    files.sweep(lambda _: False)
    assert not (tmp_path / "payloads").exists()


async def test_mount_points_are_created_only_inside_the_tree(tmp_path):
    root, outside = tmp_path / "tree", tmp_path / "outside"
    for directory in (root, outside, root / "real"):
        directory.mkdir()
    (outside / "file").touch()
    (root / "inner").symlink_to("real")
    (root / "escape").symlink_to("../outside")
    tree = BindMountSpec(str(root), "/app")
    directories = (BindMountSpec(str(outside), target) for target in ("/app/inner/a", "/app/escape/b", "/application"))
    mounts = [tree, *directories, BindMountSpec(str(outside / "file"), "/app/conf/key"), TmpfsMountSpec("/app/tmp")]
    await create_mount_points([tree], mounts)
    assert (root / "real/a").is_dir() and (root / "tmp").is_dir() and (root / "conf/key").is_file()
    assert [one.name for one in outside.iterdir()] == ["file"]
    with pytest.raises(
        SwarmError, match="cannot mount /app/conf/key/c inside the uploaded directory /app: not a directory"
    ):
        await create_mount_points([tree], [TmpfsMountSpec("/app/conf/key/c")])


@pytest.mark.parametrize(
    ("container", "problem"),
    [
        (ContainerSpec(secrets=(*parts_at("/app"), FileReference("key", "/app/key"))), ""),
        (ContainerSpec(secrets=tuple(parts_at("/app")[1:])), "are incomplete"),
        (ContainerSpec(secrets=(*parts_at("/app"), FileReference("key", "/app"))), "cannot both be at /app"),
        (ContainerSpec(secrets=tuple(parts_at("/app")), mounts=(Mount(target="/app/"),)), "cannot both be at /app"),
        (ContainerSpec(configs=tuple(parts_at("/app"))), "a config cannot be a part"),
    ],
)
def test_a_spec_needs_whole_archives_at_targets_of_their_own(container, problem):
    messages = [one.message for one in check_files("", container)]
    assert len(messages) == bool(problem) and problem in "".join(messages)
