"""The node decides about an image's VOLUME: it keeps what a replica wrote there, and hides no new files silently."""

from __future__ import annotations

import itertools
import os
import shlex
from functools import partial

import pytest
import pytest_asyncio

from scripts.cluster import ROOT, Cluster, until
from scripts.cluster.release import RELEASES, export_sources
from swarmpy.model.states import FailureAction
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from tests.e2e.test_upgrade import old_cli, start_on
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.images import Entry, busybox_image, directory, write_layout_tar
from tests.support.managers import wait_for_tasks
from tests.support.registries import ScriptedRegistry
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers")]
FILE = """
services:
  app:
    image: acme/%s:%d
    command: [sh, -c, "trap 'exit 0' TERM; sleep 1000 & wait"]
    restart: always
    deploy: {replicas: %d, update_config: {monitor: 100ms, order: %s}}
    %s
volumes: {named: }
"""
NO_VOLUMES = "x-swarmpy: {volume_affinity: none}"
STACK_NAMES = (f"shared{number}" for number in itertools.count())


class Project:
    """A stack whose image of each release has that number in /app/code."""

    def __init__(self, swarm, registry, file, stack):
        self.stack, self.order = stack, "stop-first"
        self.swarm, self.registry, self.file, self.cli = swarm, registry, file, swarm.nodes[0].cli

    async def deploy(self, release, volumes, *, replicas=1, keys="", status=0):
        files = [directory("app"), Entry("app/code", b"%d" % release), Entry("app/settings", b"default")]
        files += [
            *map(directory, ("srv", "srv/uploads", "srv/vendor")),
            Entry("srv/uploads/.gitkeep"),
            Entry("srv/vendor/lib"),
        ]
        image = busybox_image(files=files, Volumes={path: {} for path in volumes})
        self.registry.add(f"acme/{self.stack}", str(release), image)
        self.file.write_text(FILE % (self.stack, release, replicas, self.order, keys))
        done = await self.cli("stack", "deploy", "-c", str(self.file), self.stack, check=False)
        assert done.status == status, done.out + done.err
        return done

    async def sh(self, script, slot=1):
        return (await self.cli("service", "exec", f"{self.stack}_app.{slot}", "sh", "-c", script)).out.strip()

    async def reports(self, path):
        async def is_reported():
            return path in (await self.cli("alert", "issues")).out

        await self.swarm.until(is_reported, what="the file is reported")

    async def service(self):
        return (await self.swarm.client.services.get(f"{self.stack}_app")).service


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def registry():
    async with ScriptedRegistry() as registry:
        yield registry


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm(registry):
    environ = {**os.environ, "SWARMPY_CONTAINERD": "", DEFAULT_REGISTRY_VARIABLE: registry.host}
    async with Swarm(2, environ=environ) as swarm:
        yield swarm


@pytest_asyncio.fixture(loop_scope="module")
async def project(swarm, registry, tmp_path):
    """A stack with a new name, so that it shares no volume and no image tag with an earlier test."""
    project = Project(swarm, registry, tmp_path / "compose.yaml", next(STACK_NAMES))
    await project.cli("swarm", "update", "--defaults", "safe")
    yield project
    await project.cli("stack", "rm", project.stack)


async def test_each_replica_keeps_its_data(project):
    await project.deploy(1, ["/data", "/tmp"])
    hostname = await project.sh("echo one >/data/rows; hostname")
    assert (await project.service()).image_volumes == ("/data",)
    await project.deploy(2, ["/data"], replicas=3)
    await project.sh("echo three >/data/rows", slot=3)
    await project.cli("stack", "rm", project.stack)
    await project.deploy(3, ["/data"], replicas=3)
    assert [await project.sh("cat /data/rows; true", slot) for slot in (1, 2, 3)] == ["one", "", "three"]
    assert await project.sh("hostname") == hostname
    refused = await project.deploy(3, ["/data"], keys="volumes: ['named:/data']", status=1)
    assert f"would start with the new, empty volume {project.stack}_named" in refused.err


async def test_new_files_are_served_or_reported(project):
    await project.deploy(1, ["/app"])
    assert "hides" not in (await project.deploy(2, ["/app"])).err
    assert await project.sh("cat /app/code; echo mine >/app/rows") == "2"
    assert "hides the new image's /app/code, because the replica has written" in (await project.deploy(3, [])).err
    listed = await project.cli("service", "ps", "--no-trunc", f"{project.stack}_app")
    assert "hides the new image's /app/code" in listed.out
    assert await project.sh("cat /app/code /app/rows") == "2mine"
    await project.deploy(4, ["/app"], replicas=2)
    assert await project.sh("cat /app/code /app/rows; mkdir /app/media; touch /app/media/photo") == "4mine"
    keys = "volumes: ['named:/app/media']"
    assert "would move all its replicas" in (await project.deploy(4, ["/app"], replicas=2, keys=keys, status=1)).err
    covered = await project.deploy(4, ["/app"], keys=keys)
    assert "the mount at /app/media covers files that the replica has written" in covered.err


async def test_data_in_an_anonymous_volume_below_mounted_files_is_not_dropped(project):
    keys = f"volumes: ['{project.file.parent}:/srv', /srv/uploads, /srv/vendor]"
    await project.deploy(1, [], keys=keys)
    assert (await project.service()).image_volumes == ("/srv/uploads",)
    await project.sh("echo mine >/srv/vendor/photo")
    await project.deploy(2, [], keys=keys)
    await project.reports("/srv/vendor/photo")


async def test_writes_of_overlapping_tasks_are_reported(project):
    project.order = "start-first"
    assert "loses writes to /data" in (await project.deploy(1, ["/data"], replicas=2)).err
    await project.sh("echo mine >/data/photo")
    await project.deploy(2, ["/data"], replicas=2)
    await project.reports("/data/photo")


async def test_build_that_changes_what_its_entrypoint_has_copied_is_reported(project, tmp_path):
    async def deploy(release):
        files = [directory("src"), Entry("src/theme", b"%d" % release)]
        write_layout_tar(tmp_path / "app.tar", {"app:1": busybox_image(files=files, Volumes={"/site": {}})})
        image = (await project.cli("image", "push", "--swarm", "-q", str(tmp_path / "app.tar"))).out.strip()
        text = FILE % (project.stack, release, 1, project.order, "")
        text = text.replace(f"acme/{project.stack}:{release}", image)
        project.file.write_text(text.replace("trap", "cp -n /src/* /site; trap"))
        return (await project.cli("stack", "deploy", "-c", str(project.file), project.stack)).err

    assert "earlier copy" not in await deploy(1)
    await project.sh("until [ -s /site/theme ]; do sleep 0.1; done; touch -t 197001010000 /site/theme")
    assert "has an earlier copy of the new image's /src/theme" in await deploy(2)


async def test_volume_that_was_mounted_at_the_wrong_path_does_not_replace_the_data(project):
    await project.deploy(1, ["/db/data"], keys="volumes: ['named:/db']")
    refused = await project.deploy(1, ["/db/data"], keys="volumes: ['named:/db/data']", status=1)
    assert "to keep the data, write `- app-data-" in refused.err
    assert f"{{name: {project.stack}_app-data-" in refused.err


async def test_named_volume_is_reported_but_never_refilled(project):
    keys = "volumes: ['named:/app']"
    assert "hides" not in (await project.deploy(1, [], keys=keys)).err
    updated = await project.deploy(2, [], keys=keys)
    assert f"volume {project.stack}_named hides the new image's /app/code" in updated.err
    assert await project.sh("cat /app/code") == "1"


async def test_scratch_volume_turns_no_protection_off(project):
    await project.deploy(1, ["/tmp", "/var/log/app"], keys="volumes: [/var/tmp]")
    service = await project.service()
    assert (service.image_volumes, service.update_policy.failure_action) == (("/var/log/app",), FailureAction.ROLLBACK)


async def test_an_update_keeps_the_volumes_below_var_cache_and_var_log(project):
    paths = ["/var/cache/bind", "/var/log/bind"]
    await project.deploy(1, paths)
    await project.sh("echo zone >/var/cache/bind/db; echo line >/var/log/bind/log")
    await project.deploy(2, paths)
    assert (await project.sh("cat /var/cache/bind/db /var/log/bind/log")).split() == ["zone", "line"]


async def test_running_task_keeps_its_anonymous_volume_when_it_gets_a_name(project):
    await project.deploy(1, ["/data"], keys=NO_VOLUMES)
    await project.sh("echo one >/data/rows")
    (task,) = await project.swarm.running(f"{project.stack}_app", 1)
    await project.deploy(1, ["/data"])

    async def is_named():
        return f"{project.stack}_app-data-" in (await project.cli("volume", "ls", "--node", task.node_id)).out or None

    await project.swarm.until(is_named, what="the volume has a name")
    await project.sh("echo two >>/data/rows")
    assert await project.sh("rm /app/code && echo 2 >>/app/settings && cat /app/*") == "default2"
    assert [running.id for running in await project.swarm.running(f"{project.stack}_app", 1)] == [task.id]
    await project.deploy(2, ["/data"])
    assert shlex.split(await project.sh("cat /data/rows")) == ["one", "two"]


async def test_hook_has_the_new_code_and_the_replicas_data(project):
    keys = "x-swarmpy: {before_update: {command: [sh, -c, 'cat /app/code >>/data/migrations']}}"
    for release in (1, 2):
        await project.deploy(release, ["/app", "/data"], keys=keys)
    await project.cli("stack", "rm", project.stack)
    await project.deploy(2, ["/app", "/data"], keys=keys)
    assert await project.sh("cat /data/migrations") == "122"
    assert (await project.cli("service", "run", f"{project.stack}_app", "--", "cat", "/data/migrations")).out == "122"


async def test_failed_import_into_an_image_volume_is_reported(project):
    script = "[ -e /data/PG_VERSION ] || { echo 1 >/data/PG_VERSION; exit 1; }; exec httpd -f -p 80"
    check = "healthcheck: {test: 'netstat -ltn | grep :80', interval: 200ms}"
    keys = "\n    ".join((f"entrypoint: [sh, -c, '{script}']", "stop_signal: SIGKILL", check))
    failed = await project.deploy(1, ["/data"], keys=keys, status=1)
    assert "may be half initialized" in failed.err
    assert "data_half_initialized" in {one.condition for one in await project.swarm.client.cluster.issues()}


async def test_redis_that_had_no_volume_gets_its_last_dump_with_its_next_update(project):
    server = b"#!/bin/sh\ntrap 'echo saved >>/data/dump.rdb; exit 0' TERM\ntouch /data/started\nhttpd -fp 6379 & wait\n"
    files = [directory("data"), Entry("redis-server", server, 0o755)]
    project.registry.add("library/redis", "8", busybox_image(files=files, Cmd=["/redis-server"]))
    text = "services: {app: {image: 'redis:8', environment: [A=%d], deploy: {update_config: {monitor: 100ms}}}}"
    arguments = ("-c", str(project.file), project.stack)
    project.file.write_text(text.replace("environment", f"{NO_VOLUMES}, environment") % 1)
    await project.cli("stack", "deploy", *arguments)
    project.file.write_text(text % 1)
    await project.cli("stack", "deploy", *arguments)
    await project.sh("until [ -e /data/started ]; do sleep 0.1; done")
    assert (await project.service()).image_volumes == ()
    project.file.write_text(text % 2)
    assert "/data is carried over" in (await project.cli("stack", "plan", *arguments, check=False)).out
    assert "outside any volume" not in (await project.cli("stack", "deploy", *arguments)).err
    assert await project.sh("cat /data/dump.rdb") == "saved"
    for node in project.swarm.nodes:
        assert f"{project.stack}_app_rescued" not in (await node.cli("volume", "ls")).out


async def test_node_rejects_postgresql_18_on_the_earlier_mount_before_the_old_task_stops(project):
    for major, data in ((17, "data"), (18, "18/docker")):
        files = [Entry("postgres", b"#!/bin/sh\ntrap 'exit 0' TERM\nsleep 1000 & wait\n", 0o755)]
        image = busybox_image(files=files, Cmd=["/postgres"], Env=[f"PGDATA=/var/lib/postgresql/{data}"])
        project.registry.add("acme/gis", str(major), image)
    text = "{services: {app: {image: 'acme/gis:%d', volumes: ['db:/var/lib/postgresql/data'], %s}}, volumes: {db: }}"
    name, quick = f"{project.stack}_app", "deploy: {update_config: {monitor: 100ms}}"
    deploy = ("stack", "deploy", "-c", str(project.file), project.stack)
    project.file.write_text(text % (17, quick))
    await project.cli(*deploy)
    (task,) = await project.swarm.running(name, 1)
    project.file.write_text(text % (18, quick))
    for command in (deploy, ("service", "update", "--image", "acme/gis:18", name)):
        refused = await project.cli(*command, check=False)
        assert refused.status == 1 and "change the mount's target" in refused.out + refused.err
        assert [running.id for running in await project.swarm.running(name, 1)] == [task.id]


@pytest.mark.needs("git-history")
async def test_volumes_of_release_0_5_keep_their_data(registry, tmp_path):
    """That release names the volume of a single replica, and leaves those of several anonymous."""
    export_sources(RELEASES[9], tmp_path, "swarmpy", "manager", "worker")
    environ = {**os.environ, "SWARMPY_CONTAINERD": "", DEFAULT_REGISTRY_VARIABLE: registry.host}
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=tmp_path, environ=environ) as cluster:
        node = cluster.manager
        projects = {n: Project(cluster, registry, tmp_path / "compose.yaml", f"s{n}") for n in (1, 2)}
        await old_cli(node, "swarm", "update", "--defaults", "safe")
        for replicas, project in projects.items():
            project.cli = partial(old_cli, node)
            await project.deploy(1, ["/data", "/app"][:replicas], replicas=replicas)
            await project.sh("echo old >/data/rows", slot=replicas)
            project.cli = node.cli
        tasks = await wait_for_tasks(cluster, "s1_app", 1)
        (named,) = (await projects[1].service()).spec.task.container.mounts
        await start_on(node, ROOT)

        async def are_named():
            return (await node.cli("volume", "ls", "-q")).out.count("s2_app-") == 4

        def worker_problems():
            return "\n".join(line for line in node.log().splitlines() if "warning" in line or "error" in line)

        await until(are_named, what="the running tasks' volumes have names")
        assert "up to date" in (await projects[1].deploy(1, ["/data"])).out
        assert await wait_for_tasks(cluster, "s1_app", 1) == tasks
        for replicas, project in projects.items():
            deployed = await project.deploy(2, ["/data"], replicas=2)
            details = f"{deployed.err}\n{worker_problems()}"
            assert await project.sh("cat /app/code /data/rows", slot=replicas) == "2old", details
        assert deployed.err.count("s2_app-") == 4, "the backup before an update knows each replica's volumes"
        assert named.source in (await node.cli("volume", "ls", "-q")).out.split()
