"""With default settings, a bad version is rolled back before it gets a request."""

import shlex
import sys

import pytest

from tests.support.load import HttpLoad
from tests.support.swarm import WHOAMI, Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PORT = 8080
LISTEN = "import os, socket, time; server = socket.create_server(({address!r}, int(os.environ['PORT']))); "
ALWAYS_500 = """import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self): self.send_error(500)
http.server.HTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()"""
BAD_VERSIONS = {
    LISTEN.format(address="") + "time.sleep(0.3); exit(3)": "exited with code 3",
    LISTEN.format(address="127.0.0.1") + "time.sleep(60)": "only: make it listen on 0.0.0.0",
    ALWAYS_500: "GET /: status 500, but the previous version responds with 200",
}


async def test_bad_versions_are_rolled_back_without_a_failed_request():
    async with Swarm(1) as swarm:
        cli = swarm.manager.cli
        await cli(
            "service", "create", "--process", "--name=web", f"--publish={PORT}:80", "--update-monitor=2s", *WHOAMI
        )
        (original,) = await swarm.client.tasks.list()
        with HttpLoad("new", [f"{swarm.manager.address}:{PORT}"]) as load:
            for program, cause in BAD_VERSIONS.items():
                args = shlex.join((sys.executable, "-c", program))
                result = await cli("service", "update", "--update-deadline=6s", "--args", args, "web", check=False)
                assert result.status == 1
                assert "was rolled back" in result.err
                assert cause in result.err
        assert load.outcome.failures == []
        assert [task.id for task in await swarm.client.tasks.list() if task.is_endpoint] == [original.id]
