"""With default settings, a bad version is rolled back before it gets a request."""

import shlex
import sys

import pytest

from swarmpy.reasons import Reason
from tests.support.load import HttpLoad
from tests.support.swarm import WHOAMI, Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PORT = 8080
LISTEN = "import os, socket, time; server = socket.create_server(({address!r}, int(os.environ['PORT']))); "
ALWAYS_500 = """import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self): self.send_error(500)
http.server.HTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()"""
STATUS_FROM_FILE = "import pathlib, sys\n" + ALWAYS_500.replace("500", "int(pathlib.Path(sys.argv[1]).read_text())")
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


async def test_a_stop_first_update_is_compared_with_the_status_before_the_stop(tmp_path):
    def serving(path):
        return shlex.join((sys.executable, "-c", STATUS_FROM_FILE, str(path)))

    async with Swarm(1) as swarm:
        cli = swarm.manager.cli
        (tmp_path / "old").write_text("404")
        (tmp_path / "new").write_text("404")
        flags = ("--update-monitor=1s", "--rollback-monitor=1s", "--update-order=stop-first", "--stop-grace-period=1s")
        create = ("service", "create", "--process", "--name=web", f"--publish={PORT}:80", *flags)
        await cli(*create, "--update-failure-action=rollback", *shlex.split(serving(tmp_path / "old")))
        (tmp_path / "old").write_text("200")  # as after an installation
        update = ("service", "update", "--args", serving(tmp_path / "new"))
        result = await cli(*update, "--update-deadline=3s", "web", check=False)
        assert result.status == 1
        assert "was rolled back" in result.err
        assert "status 404, but the previous version responds with 200" in result.err
        accepted = await cli(*update, "--update-monitor=1ms", "web")
        assert "Warning: web: its smoke test got status 404" in accepted.err


async def test_a_first_version_that_responds_with_500_is_not_ready_until_the_user_accepts_it():
    async with Swarm(1) as swarm:
        cli, program = swarm.manager.cli, (sys.executable, "-c", ALWAYS_500)
        await cli("service", "create", "--detach", "--process", "--name=web", f"--publish={PORT}:80", *program)

        async def has_failed():
            return any(task.status_reason == Reason.SMOKE_TEST_FAILED for task in await swarm.tasks("web"))

        await swarm.until(has_failed, what="the smoke test has failed")
        (task,) = await swarm.tasks("web")
        assert (task.ready, task.http_status) == (False, 500)
        await cli("service", "update", "--update-monitor=1ms", "web")
        assert [one.id for one in await swarm.tasks("web") if one.is_endpoint] == [task.id]
