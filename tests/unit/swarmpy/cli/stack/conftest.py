"""The `stack` commands in a project's directory, against the manager's real API without control loops."""

import asyncio
from pathlib import Path

import pytest

from swarmpy.manager.store.tables import SERVICES
from tests.support.users import access_api
from tests.unit.swarmpy.cli.conftest import Shell


class Project:
    def __init__(self, api, directory: Path):
        self.api, self.directory, self.shell = api, directory, Shell(api.state_dir, {})

    def write(self, text, name="compose.yaml"):
        (self.directory / name).write_text(text)

    async def run(self, line, status=0):
        done = await asyncio.to_thread(self.shell, f"swarmpy {line}")
        assert done.status == status, done.out + done.err
        return done

    async def deploy(self, arguments="shop", status=0):
        return await self.run(f"stack deploy -d --resolve-image never {arguments}", status)

    @property
    def specs(self):
        return {one.name: one.spec for one in self.api.store.view().all(SERVICES)}

    @property
    def images(self):
        return {name: spec.task.container.image for name, spec in self.specs.items()}


@pytest.fixture
async def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with access_api() as api:
        yield Project(api, tmp_path)
