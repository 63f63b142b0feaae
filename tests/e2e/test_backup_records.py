"""Owner records, shrunk backups and the deletion of backups with the real restic, and a mistyped bucket."""

from __future__ import annotations

import os

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from scripts.cluster import Cluster, until
from swarmpy.backup.restic.bucket import check_bucket_exists
from swarmpy.errors import SwarmError
from swarmpy.manager.backups.calls import ResticCalls
from swarmpy.model.storage.backup_history import next_record
from swarmpy.model.storage.backup_target import TargetCredentials
from swarmpy.security.recovery_key import repository_access
from tests.support import backup_servers as servers
from tests.support.restic_repositories import create_repositories
from tests.support.webhook_server import webhook_server

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("restic")]


@pytest.fixture
def calls(tmp_path):
    return ResticCalls(tmp_path, lambda: "node1", None, None)


async def save(calls, access, size_bytes: int):
    async with calls.open(access) as repository:
        saved = await repository.save_stream(lambda write: write(os.urandom(size_bytes)))
        return (await repository.finish_backup(saved, 0.001)).point


@pytest.mark.needs("rclone")
async def test_an_append_only_target_changes_hands_and_keeps_its_backups(calls, tmp_path):
    with servers.append_only_rest_server(tmp_path) as target:
        create_repositories(tmp_path / "rest/prod", target.recovery_key)
        state = repository_access(target)
        for owner in ("production", "recovered"):
            await calls.save_record(state, next_record(await calls.list_records(state), owner))
        point = await save(calls, state, 10)
        with pytest.raises(SwarmError, match="403"):
            await calls.delete_backups(state)
        assert [one.owner for one in await calls.list_records(state)] == ["production", "recovered"]
        assert await calls.list_points(state) == [point]


async def test_shrunk_backups_expire_no_good_one_until_they_are_accepted(calls, tmp_path):
    target = servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    create_repositories(tmp_path / "nfs", target.recovery_key, "db")
    access = repository_access(target, "db")
    points = [await save(calls, access, size_bytes) for size_bytes in (100_000, 10, 10, 10)]
    assert [one.shrunk_from_bytes for one in points] == [0, 100_000, 100_000, 100_000]
    assert await calls.list_points(access) == points
    await calls.save_record(access, next_record((), "shop", accepted=points[-1].id))
    for _ in range(2):  # with the accepted one, they are the three good ones that never expire
        assert not (await save(calls, access, 10)).shrunk_from_bytes
    assert points[0] not in await calls.list_points(access)
    await calls.delete_backups(access)
    assert not [
        one for name in ("data", "snapshots") for one in (tmp_path / "nfs/volume-db" / name).rglob("*") if one.is_file()
    ]


async def test_the_good_backup_outlives_the_shrunk_ones_after_the_data_has_returned(calls, tmp_path):
    target = servers.new_target(str(tmp_path / "nfs"), TargetCredentials())
    create_repositories(tmp_path / "nfs", target.recovery_key, "db")
    access = repository_access(target, "db")
    points = [await save(calls, access, size_bytes) for size_bytes in (100_000, 10, 10, 100_000)]
    assert await calls.list_points(access) == points


async def test_a_mistyped_bucket_is_not_created(calls):
    methods = []

    async def not_found(request):
        methods.append(request.method)
        return web.Response(status=404)

    application = web.Application()
    application.router.add_route("*", "/{path:.*}", not_found)
    async with TestServer(application, host="127.0.0.1") as server:
        target = servers.new_target(
            f"s3+http://127.0.0.1:{server.port}/typo", replace(servers.LOGIN, region="eu-west-1")
        )
        with pytest.raises(SwarmError, match="bucket typo does not exist"):
            await calls.open_target(repository_access(target), is_read_only=False)
    assert "PUT" not in methods


@pytest.mark.needs("minio")
async def test_s3_accepts_the_signature_of_the_bucket_check(tmp_path):
    with servers.s3_server(tmp_path) as target:
        await check_bucket_exists(repository_access(target), {})
        with pytest.raises(SwarmError, match="bucket typo does not exist"):  # a wrong signature would get a 403
            await check_bucket_exists(repository_access(replace(target, url=target.url.replace("bucket", "typo"))), {})


async def test_only_one_of_two_swarms_writes_to_a_target(tmp_path):
    url = str(tmp_path / "nfs")
    key = servers.new_target(url).recovery_key.encode()
    create_repositories(tmp_path / "nfs", key.decode())
    add = ("backup", "target", "add", "--recovery-key-file=-", "main", url)
    async with Cluster() as first, Cluster() as second, webhook_server() as monitor:
        original, other = first.manager, second.manager
        await original.cli(*add, stdin=key)
        await original.cli("alert", "add", "--name=monitor", "--heartbeat", f"{monitor.url}/ping")
        await original.cli("backup", "run")
        await original.cli("alert", "rm", "monitor")  # from here on, only a copy can call it
        await original.cli("backup", "verify")  # or its first trial would lock the repository later
        assert "it was added read-only" in (await other.cli(*add, stdin=key)).err
        await other.cli("swarm", "leave", "--force")
        monitor.requests.clear()
        assert "stays read-only" in (await other.cli("swarm", "restore", "--read-only", url, stdin=key)).out
        await other.cli("swarm", "leave", "--force")
        assert not monitor.requests
        await other.cli("swarm", "restore", url, stdin=key)
        await until(lambda: monitor.requests, what="the swarm that has taken over sends heartbeats")
        await other.cli("backup", "run")
        refused = await original.cli("backup", "run", check=False)
        assert refused.status == 1 and "was taken over by another swarm" in refused.err
