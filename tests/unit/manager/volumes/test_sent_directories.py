"""Tests of how much work the recorder of sent directories does in a large stack."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.manager.volumes import sent_directories
from swarmpy.model.workload.service import version_id
from tests.support.clock import settle
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_project_volumes

shop = test_project_volumes.shop
COUNT = 60


async def deploy_copies(shop, count):
    """Store services that all mount one project directory, and return them."""
    await shop.deploy("./src:/app")
    store, web = shop.api.store, shop.service()
    version = store.view().get(SERVICE_VERSIONS, version_id(web.id, 1))
    copies = [replace(web, id=f"copy{n}", spec=replace(web.spec, name=f"shop_copy{n}")) for n in range(count)]
    versions = (replace(version, id=version_id(copy.id, 1), service_id=copy.id, name=copy.name) for copy in copies)
    await put(store, SERVICE_VERSIONS, *versions)
    return await put(store, SERVICES, *copies)


@pytest.fixture
async def recorded(shop, monkeypatch):
    """Run the recorder on a large stack, and yield the list of the services that it records from then on."""
    await deploy_copies(shop, COUNT)
    names, record = [], sent_directories.record_sent_directories

    def counting(tx, service, *args, **keys):
        names.append(service.name)
        return record(tx, service, *args, **keys)

    monkeypatch.setattr(sent_directories, "record_sent_directories", counting)
    recorder = asyncio.create_task(sent_directories.SentDirectoryRecorder(shop.api.store, {}).run())
    await settle()
    names.clear()
    yield names
    recorder.cancel()
    await asyncio.wait([recorder])


async def change_directory(shop, name, **changes):
    service = shop.service(name)
    changed = replace(service, sent_directories=(replace(service.sent_directories[0], **changes),))
    await shop.api.store.update(lambda tx: tx.update(SERVICES, changed))
    await settle()


async def test_change_that_concerns_one_service_records_no_other(shop, recorded):
    await change_directory(shop, "shop_web", is_acknowledged=True)
    assert recorded == ["shop_web"]


async def test_change_of_the_order_of_files_records_the_whole_stack(shop, recorded):
    await change_directory(shop, "shop_web", deploy=99)
    assert len(set(recorded)) == COUNT + 1
