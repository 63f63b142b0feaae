"""A deploy that is stopped before its commit ends, and says what it has changed."""

import asyncio
import signal
import sys
from contextlib import asynccontextmanager

import pytest

from scripts.cluster.polling import until
from swarmpy.client.deploys import DeploySteps
from swarmpy.errors import Code, SwarmError
from swarmpy.model.deploys.deploy_run import STAGING_TIMEOUT_S
from swarmpy.model.deploys.stack_deploy import DeployResult
from tests.support.pages import ROOT
from tests.support.users import prove_good

STACK = "services: {web: {image: web, secrets: [key]}}\nsecrets: {key: {file: key}}"
CHANGED = "it had updated secret shop_key, but changed none of its services"
PAUSING_CLI = """
import asyncio, signal, sys
from swarmpy.cli.main import main
from swarmpy.client.deploys import DeploySteps

commit, is_committed = DeploySteps.commit, sys.argv.pop(1) == "True"

async def pause(*arguments, **options):
    if is_committed:
        await commit(*arguments, **options)
    print("paused", flush=True)
    await asyncio.Event().wait()

DeploySteps.commit = pause
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with the signal ignored
main()
"""


@pytest.fixture
async def shop(project):
    """A deployed stack whose secret's file has changed since."""
    project.write(STACK)
    project.write("one", "key")
    await project.deploy()
    await prove_good(project.api, "shop_web")
    project.write("two", "key")
    return project


@asynccontextmanager
async def paused_deploy(shop, *, is_committed=False):
    words = (str(is_committed), f"--state-dir={shop.api.state_dir}", "stack", "deploy", "--resolve-image=never", "shop")
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PAUSING_CLI, *words, env={"PYTHONPATH": str(ROOT)}, **pipes
    )
    try:
        assert b"Updating secret shop_key" in await process.stdout.readuntil(b"paused\n")
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def latest(shop):
    return (await shop.api.admin.deploys.list("shop"))[0]


@pytest.mark.slow
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, -signal.SIGTERM)])
async def test_a_signal_ends_the_deploy(shop, number, status):
    async with paused_deploy(shop) as process:
        process.send_signal(number)
        _, err = await process.communicate()
    assert process.returncode == status
    assert f"Deploy 2 of stack shop has ended: its command was stopped; {CHANGED}." in err.decode()
    assert f"was interrupted: its command was stopped; {CHANGED}" in (await shop.run("stack wait shop", status=1)).err


@pytest.mark.slow
async def test_a_deploy_continues_if_the_signal_comes_just_after_its_commit(shop):
    async with paused_deploy(shop, is_committed=True) as process:
        process.terminate()
        _, err = await process.communicate()
    assert "The managers continue the deploy" in err.decode() and (await latest(shop)).is_active


@pytest.mark.slow
async def test_the_leader_ends_the_deploy_of_a_killed_command(shop):
    async def has_ended():
        await shop.api.clock.advance(STAGING_TIMEOUT_S / 3)
        return (await latest(shop)).ended_at

    async with paused_deploy(shop):
        started_s = shop.api.clock.monotonic()
    await until(has_ended, what="the deploy has ended")
    deploy = await latest(shop)
    assert (deploy.result, deploy.message) == (DeployResult.INTERRUPTED, f"its command stopped responding; {CHANGED}")
    assert shop.api.clock.monotonic() - started_s >= STAGING_TIMEOUT_S


async def test_a_command_that_loses_the_managers_says_how_to_get_the_result(shop, monkeypatch):
    async def fail(*_, **__):
        raise SwarmError(Code.UNAVAILABLE, "the connection was lost")

    monkeypatch.setattr(DeploySteps, "commit", fail)
    monkeypatch.setattr(DeploySteps, "end", fail)
    assert "end the deploy within 30 s: `swarmpy stack wait shop` gives" in (await shop.deploy(status=1)).err


async def test_an_error_names_the_data_that_has_changed(shop, monkeypatch):
    async def refuse(*_, **__):
        raise SwarmError(Code.FAILED_PRECONDITION, "refused")

    monkeypatch.setattr(DeploySteps, "commit", refuse)
    assert (
        f"refused\nDeploy 2 of stack shop has ended: an error stopped it; {CHANGED}."
        in (await shop.deploy(status=1)).err
    )
