"""The list of the services that lose something when more of their files become data. COMPAT(0.11.0)."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.cli.swarm.upgrade_notes import describe_affected_services
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model import features
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.service_spec import Mount, TaskSpec
from swarmpy.model.states import MountType
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_project_volumes
from tests.unit.swarmpy.cli.stack.test_directories import run_on
from tests.unit.swarmpy.cli.stack.test_project_directories import CANARY, PORTS, nginx

shop = test_project_volumes.shop
EDIT = ": if no task writes there, add `:ro` to every mount of ./src"


class FakeContainers:
    """The containers of every node: one of the service `web`, whose image has `VOLUME`s at `paths`."""

    def __init__(self):
        self.paths, self.error = (), None

    async def list(self):
        if self.error:
            raise self.error
        mounts = tuple(Mount(type=MountType.VOLUME, source="5e0c41a7", target=path) for path in self.paths)
        return [Container("1", "shop_web.1", ContainerConfig(TaskSpec()), mounts=mounts, service="shop_web")]


@pytest.fixture(autouse=True)
def containers(shop, monkeypatch):
    fake = FakeContainers()
    monkeypatch.setattr(shop.api.admin, "on_node", lambda _: SimpleNamespace(containers=fake))
    return fake


async def deploy_on_last_release(shop, *volumes, written=(), **keys):
    """Deploy, and store the records that the last release keeps: a directory is held only once it has data."""
    await shop.set_cluster(feature_level=features.LAST_LEVEL)
    shop.write(*volumes, **keys)
    await shop.run()
    for service in list(shop.api.store.view().all(SERVICES)):
        found = (replace(sent, is_held=bool(written), written=dict(written)) for sent in service.sent_directories)
        await put(shop.api.store, SERVICES, replace(service, sent_directories=tuple(found)))


async def listed(shop):
    return [line.strip().removesuffix(EDIT) for line in (await describe_affected_services(shop.api.admin))[1:-1]]


@pytest.mark.parametrize(
    ("entry", "extra", "losses"),
    [
        ("./src:/app", "", "its failover"),
        ("./src:/app", PORTS, "its failover and its start-first updates"),
        ("./src:/app", CANARY, "its failover and its canary for changes of those files"),
        ("./src:/app", f"{PORTS}\n    x-swarmpy: {{volume_affinity: none}}", "its start-first updates"),
        ("./src:/app:ro", PORTS, ""),
        ("./src/app.py:/app.py", PORTS, ""),
    ],
)
async def test_a_service_is_listed_with_what_it_loses(shop, entry, extra, losses):
    await deploy_on_last_release(shop, entry, extra=extra)
    assert await listed(shop) == ([f"shop_web loses {losses}"] if losses else [])
    await shop.set_cluster(feature_level=features.LEVEL)
    assert await describe_affected_services(shop.api.admin) == []


async def test_a_reader_is_listed_with_the_writer(shop):
    await deploy_on_last_release(shop, "./src:/app", others=nginx("./src:/www:ro"))
    assert await listed(shop) == ["shop_nginx loses its failover", "shop_web loses its failover"]


async def test_a_service_that_already_waits_for_its_data_is_not_listed(shop):
    await deploy_on_last_release(shop, "./src:/app", written={"a": "/app/photo.jpg"}, extra=PORTS)
    assert await listed(shop) == []


@pytest.mark.parametrize(("nodes", "lines"), [("aa", ["shop_web loses its failover"]), ("ab", [])])
async def test_replicas_on_several_nodes_keep_their_failover(shop, nodes, lines):
    await deploy_on_last_release(shop, "./src:/app", extra="scale: 2")
    await run_on(shop, "shop_web", nodes)
    assert await listed(shop) == lines


@pytest.mark.parametrize(
    ("entries", "extra", "nodes", "is_listed"),
    [
        (["/srv/app.conf:/app.conf"], PORTS, "a", True),
        (["/srv/app.conf:/app.conf"], "scale: 2", "aa", True),
        (["/srv/app.conf:/app.conf"], "scale: 2", "ab", False),
        (["/srv/app.conf:/app.conf:ro"], PORTS, "a", False),
        (["/etc/resolv.conf:/etc/resolv.conf"], PORTS, "a", False),
        (["/srv/app.conf:/app.conf", "/srv/db:/data"], PORTS, "a", False),
    ],
)
async def test_a_service_with_a_writable_file_of_its_node_is_listed(shop, entries, extra, nodes, is_listed):
    shop.api.local_paths = {"/srv/db"}
    for paths in shop.api.node_paths.values():
        paths.update(("/srv/app.conf", "/etc/resolv.conf"))
    await deploy_on_last_release(shop, *entries, extra=extra)
    await run_on(shop, "shop_web", nodes)
    line = "shop_web loses its failover: if no task writes there, add `:ro` to every mount of /srv/app.conf"
    assert await listed(shop) == ([line] if is_listed else [])


@pytest.mark.parametrize(
    ("path", "extra", "losses"),
    [
        ("/var/cache/bind", PORTS, "its failover and its start-first updates"),
        ("/var/log/app", PORTS, "its failover"),
        ("/var/cache/bind", f"{PORTS}\n    scale: 2", "its start-first updates"),
        ("/var/log/app", f"{PORTS}\n    scale: 2", ""),
        ("/var/cache/bind", f"{PORTS}\n    tmpfs: [/var/cache/bind]", ""),
        ("/var/cache/bind", f"{PORTS}\n    x-swarmpy: {{volume_affinity: none}}", ""),
        ("/tmp/app", PORTS, ""),
    ],
)
async def test_a_service_with_an_image_volume_for_logs_or_caches_is_listed(shop, containers, path, extra, losses):
    containers.paths = (path,)
    await deploy_on_last_release(shop, "./src:/app:ro", extra=extra)
    await run_on(shop, "shop_web", "a")
    line = f"shop_web loses {losses}: if its files in {path} are disposable, mount a tmpfs there"
    assert await listed(shop) == ([line] if losses else [])


async def test_a_node_that_does_not_respond_is_named(shop, containers):
    containers.error = SwarmError(Code.UNAVAILABLE, "it is restarting")
    await deploy_on_last_release(shop, "./src:/app:ro")
    await run_on(shop, "shop_web", "a")
    (warning,) = await describe_affected_services(shop.api.admin)
    assert warning == "Warning: the images' volumes on node a were not checked: it is restarting"
