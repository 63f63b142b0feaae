"""Deploys of PostgreSQL whose mounts would hide its data, and of Redis without a volume."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES
from swarmpy.model.states import Defaults
from swarmpy.model.storage.image_volumes import volume_name
from tests.support.store import put

HOME, OLD = "/var/lib/postgresql", "/var/lib/postgresql/data"
KEPT = volume_name("shop", "shop_db", OLD)


@pytest.fixture
async def shop(project):
    (cluster,) = project.api.store.view().all(CLUSTERS)
    await put(project.api.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
    return project


def stored(shop):
    (service,) = shop.api.store.view().all(SERVICES)
    return service


def write(shop, major, target, keys="", volume=""):
    mounts = f"volumes: ['data:{target}']," if target else ""
    shop.write(f"{{services: {{db: {{image: 'postgres:{major}', {mounts} {keys}}}}}, volumes: {{data: {volume}}}}}")


async def plan_error(shop):
    done = await asyncio.to_thread(shop.shell, "swarmpy stack plan --resolve-image never shop")
    return done.err if done.status == 1 and "Error" in done.err else ""


def pgdata(path):
    return f"environment: [PGDATA={path}]"


@pytest.mark.parametrize(
    ("old", "new", "edit"),
    [
        (None, (18, OLD), f"target from {OLD} to {HOME};"),
        (None, ("18.1-alpine", f"{OLD}/", pgdata(f"{HOME}/18/docker")), f"target from {OLD} to {HOME};"),
        (None, (18, OLD, "command: -c max_connections=9"), f"target from {OLD} to {HOME};"),
        (None, (18, OLD, "command: pg_dump -U postgres"), ""),
        (None, (18, OLD, pgdata(OLD)), ""),
        (None, (18, HOME), ""),
        (None, (17, HOME), ""),
        ((17, OLD), (18, OLD), f"target from {OLD} to {HOME};"),
        ((17, OLD), (18, HOME), ""),
        ((17, OLD), (18, OLD, pgdata(OLD)), ""),
        ((17, OLD), (18, OLD, pgdata("/elsewhere")), f"set PGDATA to {OLD};"),
        ((17, OLD), (18, OLD, pgdata(f"{OLD}/pgdata")), f"set PGDATA to {OLD};"),
        ((17, OLD), (17, HOME), f"set PGDATA to {HOME};"),
        ((17, OLD, pgdata(f"{OLD}/pg")), (18, OLD, pgdata(f"{OLD}/pg")), ""),
        ((17, OLD, pgdata(f"{OLD}/pg")), (18, HOME), f"set PGDATA to {HOME}/pg;"),
        ((17, "/db", pgdata("/db")), (18, "/db"), f"target from /db to {HOME};"),
        ((18, HOME), (17, HOME), f"target from {HOME} to {OLD};"),
        ((18, HOME), (17, OLD), ""),
        ((18, HOME), (19, HOME), ""),
    ],
)
async def test_a_mount_that_hides_the_data_is_refused_with_the_edit(shop, old, new, edit):
    if old is not None:
        write(shop, *old)
        await shop.deploy()
    write(shop, *new)
    error = await plan_error(shop)
    assert bool(error) == bool(edit) and edit in error, error
    if edit:
        before = shop.specs
        assert "compose.yaml:1" in (await shop.deploy(status=1)).err
        assert shop.specs == before


async def test_a_server_that_is_deployed_on_the_earlier_mount_is_left_to_its_node(shop):
    write(shop, 17, OLD)
    await shop.deploy()
    await shop.run("service update -d --no-resolve-image --image postgres:18 shop_db")
    for new in (("18.1", OLD), (18, HOME)):
        write(shop, *new)
        assert not await plan_error(shop)


async def test_a_kept_image_volume_is_refused_until_the_file_names_it(shop):
    write(shop, 17, "")
    await shop.deploy()
    await put(shop.api.store, SERVICES, replace(stored(shop), image_volumes=(OLD,)))  # as its node reports
    write(shop, 18, "")
    assert f"`data: {{name: {KEPT}}}`" in await plan_error(shop)
    write(shop, 17, OLD, volume=f"{{name: {KEPT}}}")
    await shop.deploy()
    write(shop, 18, HOME, volume=f"{{name: {KEPT}}}")
    assert (await plan_error(shop), stored(shop).image_volumes) == ("", ())


async def deploy_without_engine_volume(shop):
    """Store the service as releases up to 0.6.0 did, which gave a database without a `VOLUME` no volume."""
    await shop.deploy()
    service, (version,) = stored(shop), shop.api.store.view().all(SERVICE_VERSIONS)
    await put(shop.api.store, SERVICES, replace(service, image_volumes=()))
    await put(shop.api.store, SERVICE_VERSIONS, replace(version, task=service.spec.task))


async def test_a_deployed_redis_gets_its_volume_only_when_its_definition_changes(shop):
    shop.write("services: {db: {image: 'redis:8'}}")
    await deploy_without_engine_volume(shop)
    await shop.run("service update -d --replicas 2 --constraint-add node.role==manager shop_db")
    await shop.run("service update -d --force shop_db")
    assert stored(shop).image_volumes == ()
    shop.write("services: {db: {image: 'redis:8', environment: [A=1]}}")
    done = await asyncio.to_thread(shop.shell, "swarmpy stack plan --resolve-image never shop")
    assert "its tasks are replaced, and /data is carried over into a new volume" in done.out
    await shop.run("service update -d --env-add A=1 shop_db")
    latest = max(shop.api.store.view().all(SERVICE_VERSIONS), key=lambda version: version.number)
    assert [mount.target for mount in latest.task.container.mounts] == ["/data"] == list(stored(shop).image_volumes)


@pytest.mark.parametrize("is_disposable", [False, True])
async def test_a_start_first_update_carries_the_dump_over_or_warns_if_it_is_disposable(shop, is_disposable):
    affinity = "x-swarmpy: {volume_affinity: prefer}, " if is_disposable else ""
    text = f"services: {{db: {{image: 'redis:8', {affinity}deploy: {{update_config: {{order: start-first}}}}}}}}"
    shop.write(text)
    await deploy_without_engine_volume(shop)
    shop.write(text.replace("deploy:", "environment: [A=1], deploy:"))
    done = await asyncio.to_thread(shop.shell, "swarmpy stack plan --resolve-image never shop")
    assert ("shop_db: its new volume at /data starts empty" in done.err) == is_disposable
    assert ("/data is carried over into a new volume" in done.out) != is_disposable
