"""The managers judge a version once, and the CLI, the Python client and the history all show that verdict."""

import shlex
import sys

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.workload.verdict import VerdictState
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ON_LOOPBACK = """import os, socket, time
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
time.sleep(600)"""


async def test_all_readers_agree_on_a_first_version_with_a_wrong_port():
    async with Swarm(1) as swarm:
        flags = ("--process", "--name=web", "--publish=8080:80", "--update-deadline=2s")
        created = await swarm.manager.cli("service", "create", *flags, sys.executable, "-c", ON_LOOPBACK, check=False)
        service = (await swarm.client.services.get("web")).service
        assert (created.status, service.verdict.state) == (1, VerdictState.BAD)
        assert "make it listen on 0.0.0.0" in service.verdict.message
        assert service.verdict.message in created.err
        with pytest.raises(SwarmError, match="serves none of its ports"):
            await swarm.client.converge(service)
        (entry,) = await swarm.client.services.history("web")
        assert (entry.outcome, entry.message) == (VersionOutcome.FAILED, service.verdict.message)


async def test_an_update_that_exits_once_is_retried(tmp_path):
    async with Swarm(1) as swarm:
        cli = swarm.manager.cli
        await cli("service", "create", "-d", "--process", "--name=worker", "sleep", "600")
        await swarm.client.converge((await swarm.client.services.get("worker")).service)
        script = 'if mkdir "$0"; then exit 3; fi; exec sleep 600'
        await cli("service", "update", "--args", shlex.join(("sh", "-c", script, str(tmp_path / "once"))), "worker")
        service = (await swarm.client.services.get("worker")).service
        assert (service.spec_version, service.verdict.state) == (2, VerdictState.GOOD)
        assert 3 in [task.exit_code for task in await swarm.client.tasks.list()]
