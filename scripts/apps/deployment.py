"""A project on an engine, with the test keys that have been stored in it."""

from __future__ import annotations

import contextlib
import itertools
import re
import shutil
from dataclasses import replace
from typing import Final

from scripts.apps.engines import Container, Engine
from scripts.apps.probes import Endpoint, key_name, keys_in
from scripts.apps.projects import Project
from scripts.bench.dockers import DockerError
from scripts.trial.deployment import CommandError

_LIST_RETRIES: Final = 3
Checks = dict[str, str]
"""The problem that each check has found, or an empty string if it has passed."""


class Deployment:
    def __init__(self, project: Project, engine: Engine) -> None:
        self.project, self.engine = project, engine
        site = engine.site
        directory, transcript = site.home / project.name, site.output / f"{project.name}.txt"
        self.shell = replace(engine.shells["laptop"], directory=directory, transcript=transcript)
        self.code_version = 1
        """The version of the code that the project should serve."""
        self._endpoint = Endpoint(self.shell, site.network.address(1), project.port)
        self._keys = map(key_name, itertools.count())
        self._key = next(self._keys)
        self._stored: dict[str, set[str]] = {}

    async def check_out(self) -> None:
        """Create the project's Git repository on the laptop, and pull its base images so that builds keep them."""
        shutil.copytree(self.project.source, self.shell.directory)
        commit = "git -c user.name=user -c user.email=user@laptop.invalid commit -m Start"
        await self.shell.run("sh", "-ec", f"git init; echo .env >.gitignore; git add .; {commit}", quiet=True)
        if self.project.data_directory.startswith("/"):
            # Every server gets the directory, so that a task on the wrong one would start without an error.
            for directory in self.engine.storage_for(self.shell, self.project.data_directory):
                directory.mkdir()
        for dockerfile in self.project.source.rglob("Dockerfile"):
            for image in re.findall(r"^FROM (\S+)", dockerfile.read_text(), re.MULTILINE):
                await self.shell.run("docker", "pull", "--quiet", image)

    def edit(self, file: str, old: str, new: str) -> None:
        path = self.shell.directory / file
        path.write_text(path.read_text().replace(old, new))

    async def containers(self) -> list[Container]:
        for _ in range(_LIST_RETRIES):
            with contextlib.suppress(DockerError):  # a container can disappear before it is inspected
                return await self.engine.containers(self.shell)
        return await self.engine.containers(self.shell)

    async def probe(self) -> Checks:
        """Store a new key, and check that the keys from the last successful call are still there.

        Raises:
            CommandError: the application does not serve. The next call tries the same key.
        """
        checks, found = {}, {}
        for name, probe in self.project.probes.items():
            await probe.write(self._endpoint, self._key)
            found[name] = keys_in(await probe.read(self._endpoint))
            if self._key not in found[name]:
                raise CommandError(f"a new key is missing from its {name}")
            lost = self._stored.get(name, set()) - found[name]
            checks[name] = f"lost {len(lost)} of {len(self._stored[name])} keys" if lost else ""
        if self.project.has_version:
            served = await self._endpoint.get("/version")
            checks["code"] = "" if served == f"release {self.code_version}" else f"serves {served}"
        if source := self.project.data_directory:
            count = sum(any(directory.glob("*")) for directory in self.engine.storage_for(self.shell, source))
            checks["copies"] = "" if count == 1 else f"{count} servers have a database"
        self._stored, self._key = found, next(self._keys)
        return checks
