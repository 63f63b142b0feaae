"""The real restic against each kind of target, with the failures that an operator meets."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import sys
import time

import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.backup.restic.repository import open_repository
from swarmpy.backup.restic.snapshots import MIN_KEPT
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.storage.backup import TRIAL_PARTS, BackupPoint
from swarmpy.model.storage.backup_target import TargetCredentials
from swarmpy.reasons import Reason
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.aio.cancellation import pending_cancellations
from swarmpy.worker.backup.confine import confined_to
from tests.support import backup_servers as servers
from tests.support.pages import ROOT
from tests.support.restic_repositories import create_repositories
from tests.support.sshd import generate_key
from tests.support.target_proxy import proxy_for

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("restic")]

DATA = os.urandom(3_000_000)
DYING_PRODUCER = """
import asyncio, os, sys
from pathlib import Path
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.backup.restic.repository import open_repository

async def produce(write):
    await write(bytes(1_000_000))  # more than a pipe holds, so restic is reading
    os._exit(0)

async def main():
    async with open_repository(RepositoryAccess(url=sys.argv[1], password=sys.argv[2]), Path(sys.argv[3]), "n") as one:
        await one.save_stream(produce)

asyncio.run(main())
"""


def opened(target, tmp_path, volume="", age_s=0.0):
    return open_repository(repository_access(target, volume), tmp_path, "node1", clock_error_s=age_s)


async def save(target, tmp_path, keep_s=0.0):
    async with opened(target, tmp_path) as repository:
        return await repository.finish_backup(await repository.save_stream(lambda write: write(DATA)), keep_s)


def make_volume(tmp_path):
    (tmp_path / "volume/_data").mkdir(parents=True)
    (tmp_path / "volume/_data/file").write_bytes(DATA)
    return tmp_path / "volume"


def within(directory):
    return "env", f"--chdir={directory}"


async def save_files(target, volume, age_s=0.0):
    async with opened(target, volume.parent, age_s=age_s) as repository:
        snapshot_id = await repository.save_directory("_data", within(volume))
        await repository.confirm_backup(snapshot_id)
        return (await repository.finish_backup(snapshot_id, 0.0)).point


async def create_and_round_trip(target, tmp_path):
    async with opened(target, tmp_path) as repository:
        await repository.prepare(may_create=True)
        point = (await save(target, tmp_path)).point
        async with repository.read_stream(point) as stream:
            assert await stream.read() == DATA
    assert (point.size_bytes, point.is_stream, point.node) == (len(DATA), True, "node1")
    return point


async def failure(target, tmp_path, volume="", **credentials):
    changed = replace(target, credentials=replace(target.credentials, **credentials))
    with pytest.raises(SwarmError) as caught:
        async with opened(changed, tmp_path, volume) as repository:
            await repository.prepare(may_create=True)
    assert not pending_cancellations()
    assert target.recovery_key not in caught.value.message and "horse" not in caught.value.message
    return caught.value.message


@pytest.mark.needs("minio", "openssl")
async def test_s3_with_a_private_ca(tmp_path):
    servers.write_certificates(tmp_path)
    with servers.s3_server(tmp_path) as target:
        await create_and_round_trip(target, tmp_path)
        assert "--ca-file" in await failure(target, tmp_path, ca_certificate="")
        assert "check the target's credentials" in await failure(target, tmp_path, password="wrong horse")
        assert "create the bucket" in await failure(replace(target, url=target.url.replace("bucket", "typo")), tmp_path)
        assert "another recovery key" in await failure(servers.new_target(target.url, target.credentials), tmp_path)
    assert "connection refused; check that the target is running" in await failure(target, tmp_path)


@pytest.mark.needs("root", "sshd")
async def test_sftp(tmp_path):
    with servers.sftp_server(tmp_path) as (target, server):
        create_repositories(tmp_path / "sftp", target.recovery_key)
        await create_and_round_trip(target, tmp_path)
        assert server.logins() == 1
        assert any((tmp_path / "sftp/swarm/snapshots").iterdir())
        other = " ".join(generate_key(tmp_path / "other").split()[:2])
        assert "--ssh-host-key" in await failure(target, tmp_path, ssh_host_keys=(other,))
        assert "credentials" in await failure(target, tmp_path, ssh_key=(tmp_path / "other").read_text())
    assert "check that the target is running" in await failure(target, tmp_path)


@pytest.mark.needs("root", "sshd")
async def test_a_broken_sftp_connection_can_be_told_from_other_failures(tmp_path):
    with servers.sftp_server(tmp_path) as (target, server):
        create_repositories(tmp_path / "sftp", target.recovery_key)

        async def crash_midway(write):
            await write(DATA)
            server.stop()

        for produce in (crash_midway, lambda write: write(DATA)):  # the second finds the server down
            async with opened(target, tmp_path) as repository:
                with pytest.raises(SwarmError, match="check that the target is running") as caught:
                    await repository.save_stream(produce)
            assert caught.value.reason is Reason.TARGET_DISCONNECTED
        server.start()
        await create_and_round_trip(target, tmp_path)


@pytest.mark.needs("rclone")
async def test_a_target_that_refuses_every_deletion_keeps_accepting_backups(tmp_path):
    with servers.rest_server(tmp_path) as target, proxy_for(target) as proxy:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        proxy.refuses_deletions = True
        await save(proxy.target, tmp_path)
        async with opened(proxy.target, tmp_path) as repository:
            await repository.prepare(may_create=False)
            saved = await repository.finish_backup(await repository.save_stream(lambda write: write(b"new")), 0.0)
            assert len(await repository.points()) == 2
    assert "allow deleting the files in locks/" in saved.retention_error


@pytest.mark.needs("rclone")
async def test_files_count_as_a_backup_only_once_they_are_confirmed(tmp_path):
    volume = make_volume(tmp_path)
    with servers.append_only_rest_server(tmp_path) as target:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        complete = await save_files(target, volume)
        async with opened(target, tmp_path) as repository:
            await repository.save_directory("_data", within(volume))
            await repository.discard_backup()  # which the target refuses
            assert await repository.points() == [complete]
        assert not any((tmp_path / "rest/prod/swarm/locks").iterdir())


@pytest.mark.needs("rclone")
async def test_the_paused_pass_lists_no_snapshots_and_downloads_no_index(tmp_path):
    volume = make_volume(tmp_path)
    with servers.append_only_rest_server(tmp_path) as target, proxy_for(target) as proxy:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        async with opened(proxy.target, tmp_path) as repository:
            warm_up = await repository.save_directory("_data", within(volume), is_warm_up=True)
            (volume / "_data/late").write_text("written after the warm-up")
            proxy.requests.clear()
            saved = await repository.save_directory("_data", within(volume), parent_id=warm_up)
            assert "GET snapshots" not in proxy.requests
            assert proxy.requests.count("GET index") == 1  # the listing
            await repository.restore_directory(BackupPoint(id=saved), within(tmp_path))
    assert (tmp_path / "_data/late").exists()


@pytest.mark.needs("rclone")
async def test_a_trial_restore_reads_whole_packs_and_the_weekly_ones_share_them(tmp_path):
    volume = make_volume(tmp_path)
    for number in range(300):
        (volume / f"_data/{number}").write_bytes(os.urandom(2000))
    with servers.rest_server(tmp_path) as target, proxy_for(target) as proxy:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        point = await save_files(target, volume)
        async with opened(proxy.target, tmp_path) as repository:
            await repository.verify(point)
            assert len(proxy.requests) < 30 and "POST locks" not in proxy.requests
            whole_bytes, proxy.downloaded_bytes = proxy.downloaded_bytes, 0
            for part in range(1, TRIAL_PARTS + 1):
                await repository.verify(point, part)
            assert len(DATA) < whole_bytes <= proxy.downloaded_bytes < 1.5 * whole_bytes
            with pytest.raises(SwarmError, match="no longer has backup"):
                await repository.verify(BackupPoint(id="0" * 64))


@pytest.mark.needs("rclone")
@pytest.mark.parametrize(
    ("options", "counts"), [((), (2, 1)), (("--append-only",), (3, 3))], ids=["any", "append-only"]
)
async def test_warm_ups_are_not_kept_forever_if_the_target_allows_deleting_them(tmp_path, options, counts):
    volume, files = make_volume(tmp_path), tmp_path / "rest/prod/swarm"
    with servers.rest_server(tmp_path, *options) as target:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        async with opened(target, tmp_path) as repository:
            await repository.save_directory("_data", within(volume), is_warm_up=True)
            (volume / "_data/file").write_text("changed")
            point = await save_files(target, volume)
            await repository.free_space(has_retention=False)
            assert await repository.points() == [point]
    assert [len(list((files / kind).iterdir())) for kind in ("snapshots", "index", "locks")] == [*counts, 0]


@pytest.mark.needs("root")
async def test_a_restore_leaves_selinux_labels_to_the_node(tmp_path):
    volume, target = make_volume(tmp_path), servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    create_repositories(tmp_path / "nfs", target.recovery_key)
    point = await save_files(target, volume)
    label = b"system_u:object_r:var_lib_t:s0\0"
    os.setxattr(volume / "_data", "security.selinux", label)
    async with opened(target, tmp_path) as repository:
        await repository.restore_directory(point, within(volume))
    assert os.getxattr(volume / "_data", "security.selinux") == label


@pytest.mark.needs("rclone")
async def test_backup_succeeds_on_an_append_only_rest_server_and_reports_retention(tmp_path):
    with servers.append_only_rest_server(tmp_path) as target:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        await create_and_round_trip(target, tmp_path)
        for _ in range(MIN_KEPT - 1):
            await save(target, tmp_path)
        assert "403" in (await save(target, tmp_path, keep_s=0.001)).retention_error
        assert "credentials" in await failure(target, tmp_path, password="wrong horse")


async def test_directory_with_failed_dumps_retention_and_damage(tmp_path):
    target = servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    assert "does not exist on the node" in await failure(target, tmp_path)
    (tmp_path / "nfs").mkdir()
    assert "mount the same directory on every node" in await failure(target, tmp_path, "db")
    create_repositories(tmp_path / "nfs", target.recovery_key)
    async with opened(target, tmp_path, "db") as repository:
        await repository.prepare(may_create=True)
    assert (tmp_path / "nfs/volume-db/config").exists()
    first = await create_and_round_trip(target, tmp_path)

    async def fail_midway(write):
        await write(DATA)
        raise precondition("the dump command exited with code 1")

    async with opened(target, tmp_path) as repository:
        with pytest.raises(SwarmError, match="exited with code 1"):
            await repository.save_stream(fail_midway)
        dying = (sys.executable, "-c", DYING_PRODUCER, target.url, target.recovery_key, tmp_path)
        await asyncio.to_thread(subprocess.run, dying, check=True)
        assert await repository.points() == [first]

        async def is_unlocked():  # the killed processes have left their locks, which would block the retention
            await repository.prepare(may_create=False)
            return not any((tmp_path / "nfs/swarm/locks").iterdir())

        await until(is_unlocked, what="the stale locks are removed")
        *others, saved = [await save(target, tmp_path, keep_s=0.001) for _ in range(MIN_KEPT)]
        assert await repository.points() == [one.point for one in (*others, saved)] and not saved.retention_error

        largest = max((tmp_path / "nfs/swarm/data").glob("*/*"), key=lambda path: path.stat().st_size)
        largest.chmod(0o600)
        with largest.open("r+b") as pack:
            pack.write(b"bit rot")
        with pytest.raises(SwarmError, match="the repository is damaged"):
            await repository.verify(saved.point)
        shutil.rmtree(tmp_path / "nfs/swarm")
        with pytest.raises(SwarmError) as caught:
            await repository.points()
        assert caught.value.code is Code.NOT_FOUND


async def test_the_manuals_maintenance_keeps_confirmations_and_images(tmp_path):
    volume, target = make_volume(tmp_path), servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    create_repositories(tmp_path / "nfs", target.recovery_key)
    async with opened(target, tmp_path, age_s=90 * 86400.0) as repository:
        bundle = await repository.save_bundle(["sha256:1"], lambda write: write(b"layer"))
    points = [await save_files(target, volume, age_s=days * 86400.0) for days in (80, 70, 60, 0)]
    _, commands = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/reference/backups.md").read_text(), re.DOTALL)
    variables = {"RESTIC_REPOSITORY": f"{target.url}/swarm", "RESTIC_PASSWORD": target.recovery_key}
    variables |= {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    script = f"{commands}restic dump --tag confirmation latest data"
    output = await asyncio.to_thread(subprocess.check_output, ["sh", "-ec", script], env=variables, text=True)
    assert output.split()[-1] == points[-1].id
    async with opened(target, tmp_path) as repository:
        assert await repository.points() == points[1:]
        assert [one.name for one in await repository.bundles()] == [bundle.name]


async def test_a_backup_has_the_leaders_time_if_the_nodes_clock_is_wrong(tmp_path):
    target = servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    create_repositories(tmp_path / "nfs", target.recovery_key)
    async with open_repository(repository_access(target), tmp_path, "node1", clock_error_s=86400.0) as repository:
        saved = await repository.finish_backup(await repository.save_stream(lambda write: write(b"data")), 0.0)
    assert saved.point.created_at == pytest.approx(time.time() - 86400.0, abs=600)


@pytest.mark.needs("root")
def test_a_confined_command_reads_links_but_cannot_follow_them(tmp_path):
    (tmp_path / "secret").write_text("of the node")
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume/link").symlink_to(tmp_path)
    script = "readlink link; cat link/secret || echo not read; touch link/new || echo not written"
    command = (*confined_to(tmp_path / "volume", writable=True), "/bin/sh", "-c", script)
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines() == [
        str(tmp_path),
        "not read",
        "not written",
    ]
