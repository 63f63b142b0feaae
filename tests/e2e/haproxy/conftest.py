"""One HAProxy for each module, and a new task for each test."""

import pytest_asyncio

from tests.support.edge import App
from tests.support.edge_site import new_rig


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_rig():
    async with new_rig() as rig:
        yield rig


@pytest_asyncio.fixture(loop_scope="module")
async def app():
    async with App("one").serve() as app:
        yield app


@pytest_asyncio.fixture(loop_scope="module")
async def rig(shared_rig, app):
    await shared_rig.set_tasks(one=app.port)
    return shared_rig
