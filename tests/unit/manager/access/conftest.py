import pytest

from tests.support.users import access_api


@pytest.fixture
async def api():
    async with access_api() as harness:
        yield harness
