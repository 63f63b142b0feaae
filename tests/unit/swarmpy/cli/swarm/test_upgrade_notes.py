"""The list of the services that lose something when their project directories become data. COMPAT(0.11.0)."""

import pytest
from msgspec.structs import replace

from swarmpy.cli.swarm.upgrade_notes import describe_affected_services
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model import features
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_project_volumes
from tests.unit.swarmpy.cli.stack.test_directories import run_on
from tests.unit.swarmpy.cli.stack.test_project_directories import CANARY, PORTS, nginx

shop = test_project_volumes.shop
EDIT = ": if no task writes there, add `:ro` to every mount of ./src"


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
