"""Overlapping deploys of one stack: the one that started later wins, and the other is told who that was."""

import asyncio

import pytest

from swarmpy.deploy import request
from swarmpy.deploy.images import StackImages
from swarmpy.deploy.secret_commands import run_secret_commands
from swarmpy.manager.store.tables import CONFIGS

STACK = "services: {{db: {{image: 'db:{0}'}}, web: {{image: 'web:{1}'}}}}\nconfigs: {{conf: {{content: '{2}'}}}}"


def interrupt(monkeypatch, project, owner, method, arguments="shop", when=lambda *args: True):
    """Run a whole deploy of `later.yaml` when a deploy first calls a method."""
    original, calls, loop = getattr(owner, method), [], asyncio.get_running_loop()

    async def after_another_deploy(self, *args):
        if when(*args) and not calls:
            calls.append(args)
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(project.api.clock.advance(1.0), loop))
            await project.deploy(f"-c later.yaml {arguments}")
        return await original(self, *args)

    monkeypatch.setattr(owner, method, after_another_deploy)


def is_waiting(deploy):
    return deploy.number == 2 and deploy.run.waits_for


@pytest.fixture
async def deployed(project):
    project.write(STACK.format(1, 1, 1))
    await project.deploy()
    project.write(STACK.format(2, 2, 2))
    return project


async def test_a_slow_build_does_not_overwrite_a_later_deploy_even_if_that_changed_nothing(deployed, monkeypatch):
    deployed.write(STACK.format(1, 1, 1), "later.yaml")
    interrupt(monkeypatch, deployed, StackImages, "provide")
    error = (await deployed.deploy(status=1)).err
    assert "a deploy that started later has superseded this one: local deployed stack shop at " in error
    assert deployed.images == {"shop_db": "db:1", "shop_web": "web:1"}
    assert [one.number for one in deployed.api.store.view().all(CONFIGS)] == [1]


async def test_a_deploy_that_is_superseded_while_it_waits_is_told_by_whom(deployed):
    deployed.write(STACK.format(3, 3, 3), "later.yaml")
    with deployed.api.store.watch() as watch:
        waiting = asyncio.ensure_future(deployed.run("stack deploy -q --resolve-image never shop", status=1))
        while not is_waiting((await deployed.api.admin.deploys.list("shop"))[0]):
            await watch.next()
    await deployed.deploy("-c later.yaml shop")
    error = (await waiting).err
    assert "has superseded this one: local deployed" in error and "rollback" not in error


async def test_a_deploy_that_waits_for_a_secrets_command_does_not_overwrite_a_later_one(deployed, monkeypatch):
    async def run_slowly(*arguments, **options):
        asyncio.run_coroutine_threadsafe(deploy_later(), loop).result()
        return await run_secret_commands(*arguments, **options)

    async def deploy_later():
        monkeypatch.setattr(request, "run_secret_commands", run_secret_commands)
        await deployed.api.clock.advance(1.0)
        await deployed.deploy("-c later.yaml shop")

    loop = asyncio.get_running_loop()
    deployed.write(STACK.format(3, 3, 3), "later.yaml")
    deployed.write(STACK.format(2, 2, 2) + "\nsecrets: {key: {x-command: [/bin/echo, k]}}")
    monkeypatch.setattr(request, "run_secret_commands", run_slowly)
    assert "has superseded this one" in (await deployed.deploy("--allow-commands shop", status=1)).err
    assert deployed.images == {"shop_db": "db:3", "shop_web": "web:3"}


async def test_deploys_of_different_services_do_not_conflict(deployed, monkeypatch):
    deployed.write(STACK.format(3, 3, 3), "later.yaml")
    interrupt(monkeypatch, deployed, StackImages, "provide", "shop db")
    await deployed.deploy("shop web")
    assert deployed.images == {"shop_db": "db:3", "shop_web": "web:2"}
