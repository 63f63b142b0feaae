"""The call with which a Python program deploys Compose files. The CLI's tests cover the steps of a deploy."""

import asyncio
import os
import select
import signal
from pathlib import Path

import pytest

from swarmpy.deploy import DeployListener, DeployOptions, DeploySummary, deploy_stack
from swarmpy.deploy.uploads import temporary_directory
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.tables import SECRETS, SERVICES
from tests.support.projects import write_files
from tests.support.users import access_api

WITH_COMMAND = "services: {web: {image: a}}\nsecrets: {key: {x-command: [sh, -c, 'touch ran; printenv TOKEN']}}"


class Recorder(DeployListener):
    def __init__(self):
        self.lines, self.warnings = [], []

    def echo(self, text):
        self.lines.append(text)

    def warn(self, text):
        self.warnings.append(text)


@pytest.fixture
async def api():
    async with access_api() as api:
        yield api


async def deploy(api, directory, environ=None, listener=None, **flags):
    options = DeployOptions("shop", directory, environ or {}, detach=True, **{"resolve_image": "never"} | flags)
    return await deploy_stack(api.admin, options, listener)


async def test_a_deploy_uses_its_arguments_and_reports_only_to_its_listener(api, tmp_path, monkeypatch, capsys):
    compose = "services: {web: {image: 'web:${TAG}', environment: ['A=${FROM_FILE}', 'B=${OF_THE_PROCESS}']}}"
    write_files(tmp_path, {"compose.yaml": compose, ".env": "FROM_FILE=a", "compose.override.yaml": "{}"})
    monkeypatch.setenv("OF_THE_PROCESS", "b")
    await deploy(api, tmp_path, {"TAG": "2"}, listener := Recorder())
    (service,) = api.store.view().all(SERVICES)
    container = service.spec.task.container
    assert (container.image, container.env) == ("web:2", ("A=a", "B="))
    assert listener.lines == ["Creating network shop_default", "Creating service shop_web"]
    assert listener.warnings[0].startswith("Note: compose.override.yaml is not read")
    assert "shop_web" not in "".join(capsys.readouterr())


@pytest.mark.parametrize("path_type", [str, Path])
async def test_files_start_at_a_relative_directory(api, tmp_path, monkeypatch, path_type):
    write_files(tmp_path, {"shop/prod.yaml": "services: {web: {image: a}}"})
    monkeypatch.chdir(tmp_path)
    await deploy(api, path_type("shop"), files=[path_type("prod.yaml")])
    assert [service.name for service in api.store.view().all(SERVICES)] == ["shop_web"]


async def test_a_deploy_returns_what_it_has_submitted(api, tmp_path):
    write_files(tmp_path, {"compose.yaml": "services: {a: {image: a}, b: {image: b}, c: {image: c}}"})
    await deploy(api, tmp_path)
    write_files(tmp_path, {"compose.yaml": "services: {a: {image: a}, b: {image: '$B'}, d: {image: d}}", "e": "B=new"})
    outcome = await deploy(api, tmp_path, prune=True, env_files=[Path("e")])
    assert outcome == DeploySummary("shop", False, ("shop_d",), ("shop_b",), ("shop_a",), ("shop_c",))


async def test_commands_run_only_if_they_are_allowed(api, tmp_path):
    write_files(tmp_path, {"compose.yaml": WITH_COMMAND})
    environ = {"PATH": os.environ["PATH"], "TOKEN": "t"}
    with pytest.raises(SwarmError, match="runs these commands"):
        await deploy(api, tmp_path, environ)
    assert not (tmp_path / "ran").exists() and not api.store.view().all(SERVICES)
    await deploy(api, tmp_path, environ, allow_commands=True)
    assert [secret.name for secret in api.store.view().all(SECRETS)] == ["shop_key"]


async def deploy_with_command(api, directory, script):
    write_files(directory, {"compose.yaml": WITH_COMMAND.replace("touch ran; printenv TOKEN", script)})
    await deploy(api, directory, {"PATH": os.environ["PATH"]}, allow_commands=True)


async def test_the_messages_of_a_command_are_in_the_error_and_are_not_printed(api, tmp_path, capfd):
    with pytest.raises(SwarmError, match=r"(?s)exited with status 1.*the vault is locked$") as raised:
        await deploy_with_command(api, tmp_path, "seq 100000 >&2; echo the vault is locked >&2; exit 1")
    assert len(raised.value.message) < 2000
    await deploy_with_command(api, tmp_path, "echo the vault is open >&2; echo key")
    assert "the vault" not in "".join(capfd.readouterr())


@pytest.mark.parametrize("redirection", ["", ">&-"])
async def test_cancelling_the_call_kills_a_command(api, tmp_path, redirection):
    os.mkfifo(tmp_path / "held")
    call = asyncio.create_task(deploy_with_command(api, tmp_path, f"exec 3>held {redirection}; sleep 20 & wait"))
    with await asyncio.to_thread((tmp_path / "held").open) as held:
        call.cancel()
        await asyncio.wait([call])
        assert call.cancelled()
        assert select.select([held], [], [], 10)[0], "the last writer has closed it"


async def test_a_file_is_refused_as_the_directory(api, tmp_path):
    write_files(tmp_path, {"compose.yaml": "services: {web: {image: a}}"})
    with pytest.raises(SwarmError, match=r"compose\.yaml is not a directory"):
        await deploy(api, tmp_path / "compose.yaml")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({}, "has no compose.yaml"),
        ({"files": ["-"]}, "standard input"),
        ({"files": ["gone.yaml"]}, "cannot read stack file gone.yaml"),
        ({"files": "compose.yaml"}, "are lists"),
        ({"files": Path("compose.yaml")}, "are lists"),
        ({"services": iter(["web"])}, "are lists"),
        ({"environ": {"PORT": 8080}}, "the variable PORT must be a string"),
        ({"resolve_image": "now"}, "--resolve-image cannot be 'now': use one of always, changed, never"),
        ({"pull": True}, "--pull needs --build"),
    ],
)
async def test_bad_input_raises_swarm_error(api, tmp_path, flags, message):
    with pytest.raises(SwarmError, match=message) as raised:
        await deploy(api, tmp_path, **flags)
    assert raised.value.code is Code.INVALID_ARGUMENT


async def test_a_build_leaves_the_programs_signal_handlers_alone():
    before = signal.getsignal(signal.SIGTERM)
    with temporary_directory(DeployListener().console):
        assert signal.getsignal(signal.SIGTERM) is before


def test_options_do_not_show_the_environment():
    assert "hunter2" not in repr(DeployOptions("shop", Path(), {"PASSWORD": "hunter2"}))
