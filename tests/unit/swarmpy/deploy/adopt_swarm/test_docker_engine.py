"""Negotiation of the Engine API's version."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from swarmpy.deploy.adopt_swarm.docker_engine import read_swarm
from swarmpy.docker_json.node_info import API_VERSION
from swarmpy.errors import SwarmError


async def read_from(reported, accepted):
    async def respond(request):
        if request.path == "/version":
            return web.json_response(reported)
        if request.path.startswith(f"/v{accepted}/"):
            return web.json_response([])
        return web.json_response({"message": "unsupported version"}, status=400)

    async with RawTestServer(respond) as server:
        return await read_swarm(f"tcp://{server.host}:{server.port}")


@pytest.mark.parametrize(
    ("oldest", "newest", "chosen"),
    [("1.12", "1.40", "1.40"), ("1.44", "1.99", API_VERSION), ("1.100", "1.110", "1.100")],
)
async def test_the_version_is_one_that_the_engine_accepts(oldest, newest, chosen):
    assert (await read_from({"MinAPIVersion": oldest, "ApiVersion": newest}, chosen)).services == []


@pytest.mark.parametrize("reported", [[], {}, {"ApiVersion": "new"}])
async def test_a_server_without_an_api_version_is_refused(reported):
    with pytest.raises(SwarmError, match="is not a Docker engine"):
        await read_from(reported, "")
