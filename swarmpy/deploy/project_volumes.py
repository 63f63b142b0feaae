"""The step of a deploy that decides which of a project's directories are volumes.

The first row that applies to a path of the project decides:

    it is a file, a deployed bind mount, or writable files that are sent    no volume
    it has files here, and no service writes to it                          no volume
    its volume exists                                                       that volume
    it is empty here, and looks forgotten or was sent before                refused
    a directory above it has a volume                                       a subpath of that volume
    it has files here, or no service writes to it                           no volume
    a node has the path or the Compose project, or cannot tell              a bind mount, or refused
    it is outside the project, and another stack has a volume for it        refused
    otherwise                                                               a new volume

`bind_mounts.py` handles the paths that get no volume. The managers refuse a new volume if the service has data
elsewhere (`manager/api/hidden_data.py`).
"""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from swarmpy.client import SecretFilter
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.packing.bind_mounts import BindMount, Deployed, NodeCensus, abbreviate, bind_mounts
from swarmpy.deploy.packing.project_files import Project, find_content, printable
from swarmpy.deploy.packing.project_volumes import (
    ProjectVolume,
    ProjectVolumePlan,
    is_for_init_scripts,
    looks_like_file,
    path_below,
)
from swarmpy.model.deploys.adoption import Survey, SurveyQuery
from swarmpy.model.placement.shared_volumes import are_nested
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount
from swarmpy.model.storage.engines import DATABASE_SUFFIXES
from swarmpy.model.storage.host_paths import PathLocations
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.workload.update_defaults import is_database

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.workload.service import Service


async def plan_project_volumes(
    client: Client, request: DeployRequest, existing: Sequence[Service]
) -> ProjectVolumePlan:
    """Return the volumes for a stack's data directories. A deploy of some services decides as a full deploy would."""
    return await _VolumePlanner(client, request, existing).plan()


@dataclass(frozen=True)
class _Directory:
    """A directory that services mount. `content` is one of the files that it has on this machine, if it has any."""

    source: str
    binds: Sequence[BindMount]
    exists: bool
    content: str

    @property
    def writers(self) -> list[BindMount]:
        return [bind for bind in self.binds if not bind.mount.read_only]


def _new_volumes_note(names: Mapping[str, str]) -> str:
    """Return the note on the paths that become volumes. `names` has each path's volume."""
    becomes = "becomes an empty volume" if len(names) == 1 else "become empty volumes"
    return (
        f"{join_words(list(names))} {becomes} ({', '.join(names.values())}); files you put there are not sent: "
        "use `swarmpy service cp`, or mount a node's absolute path"
    )


class _VolumePlanner:
    def __init__(self, client: Client, request: DeployRequest, existing: Sequence[Service]) -> None:
        self._client, self._request, self._existing = client, request, existing
        self._project = Project(request.images.directory, request.working_directory, Path.home(), request.environ)
        binds = (bind for service in request.whole or request.desired.services for bind in bind_mounts(service))
        self._binds = [bind for bind in binds if bind.relative_source or self._project.contains(Path(bind.source))]
        self._containers = {service.name: service.spec.task.container for service in existing}
        self._volume_names = {mount.source for container in self._containers.values() for mount in container.mounts}
        self._plan = ProjectVolumePlan()
        self._survey, self._locations = Survey(), PathLocations()
        self._nodes: Sequence[Node] = ()
        self._sent_paths: Collection[str] = ()
        self._other_volumes: dict[str, Mount] = {}  # other stacks' project volumes, by path
        self._new_volumes: dict[str, str] = {}

    async def plan(self) -> ProjectVolumePlan:
        directories = await asyncio.to_thread(lambda: list(self._read_directories())) if self._binds else []
        await self._query_swarm([directory for directory in directories if not self._has_volume(directory.source)])
        for directory in directories:
            if volume := self._choose(directory):
                self._plan.volumes[directory.source] = volume
                self._report(directory, volume)
                self._volume_names.add(volume.name)
        self._plan_nested(directories)
        self._plan.notes += [_new_volumes_note(self._new_volumes)] if self._new_volumes else []
        return self._plan

    def _read_directories(self) -> Iterator[_Directory]:
        """Yield the sources that may be volumes, outermost first. This blocks."""
        for source in sorted({bind.source for bind in self._binds}):
            binds, exists = [bind for bind in self._binds if bind.source == source], os.path.lexists(source)
            is_bound = any(Deployed(service).binds(source) for service in self._existing)
            is_file = exists and not os.path.isdir(source)  # noqa: PTH112  # Path.is_dir may raise
            if is_bound or is_file or self._project.directory.is_relative_to(source):
                continue
            covered = frozenset.intersection(*(bind.hidden for bind in binds))
            directory = _Directory(source, binds, exists, find_content(Path(source), covered) if exists else "")
            is_sent = any(bind.target in writable_archives(self._deployed(bind)) for bind in binds)
            if not directory.content or (directory.writers and (self._has_volume(source) or not is_sent)):
                yield directory

    async def _query_swarm(self, directories: Sequence[_Directory]) -> None:
        if not directories:
            return
        client, stack = self._client, self._request.name
        paths = {path for directory in directories for path in (directory.source, *self._parents(directory.source))}
        query = SurveyQuery(stack, self._request.migration.projects, (), {self._volume(p).name: () for p in paths})
        self._survey = await client.adoptions.survey(query)
        self._volume_names |= self._survey.in_use
        if empty := {directory.source for directory in directories if not directory.content}:
            self._nodes = await client.nodes.list()
            self._locations = await client.host_paths.locate(stack, empty)
            parts = await client.secrets.list(SecretFilter(labels={STACK_LABEL: stack, ARCHIVE_LABEL: ""}))
            self._sent_paths = {part.spec.labels[ARCHIVE_LABEL] for part in parts}
        if any(self._project.display(source).startswith("../") for source in empty):
            others = (listed.service for listed in await client.services.list() if listed.service.stack != stack)
            mounts = (mount for service in others for mount in service.spec.task.container.mounts)
            paths_of = ((mount.labels.get(PROJECT_PATH_LABEL, ""), mount) for mount in mounts)
            self._other_volumes = {path: mount for path, mount in paths_of if path.startswith("../")}

    def _choose(self, directory: _Directory) -> ProjectVolume | None:
        source = directory.source
        if self._has_volume(source):
            return self._volume(source)
        outer = next(filter(self._has_volume, self._parents(source)), "")
        if not outer and (directory.content or not directory.writers):
            return None
        if refusal := self._why_forgotten(directory) or ("" if outer else self._why_not_new(source)):
            self._plan.refusals[source] = refusal
            return None
        return self._volume(outer or source)

    def _why_forgotten(self, directory: _Directory) -> str:
        """Return why a source without files seems to lack them by mistake, if it does."""
        if directory.content:
            return ""
        is_sent = any(bind.target in archives(self._deployed(bind)) for bind in directory.binds)
        if is_sent or self._project.display(directory.source) in self._sent_paths:
            return "has no files on this machine, but an earlier deploy has sent some"
        if not directory.exists and directory.source.endswith(DATABASE_SUFFIXES):
            return "does not exist, and a single file cannot become a volume"
        if not directory.exists and any(map(looks_like_file, directory.binds)):
            return "does not exist, and looks like a forgotten file: if it is a directory, create it"
        if not directory.exists and any(map(is_for_init_scripts, directory.binds)):
            return "does not exist, so the service would start without its init scripts: add them, or remove the mount"
        return ""

    def _why_not_new(self, source: str) -> str:
        """Return why a node may already have the data of a source, if one may."""
        census, options = NodeCensus.take(source, self._nodes, self._locations), self._request.migration
        is_looked_up = source not in self._locations.forbidden
        if census.having:
            return f"is on {abbreviate(census.having)}, but not where the service would run"
        path = self._project.display(source)
        for other_path, mount in () if options.start_empty else self._other_volumes.items():
            if are_nested(path, other_path):
                return (
                    f"would be a new volume, while stack {mount.labels.get(STACK_LABEL)} has the volume {mount.source} "
                    f"for {other_path}: to share that one, declare it as an external volume; if the data is meant to "
                    "be separate, add --start-empty"
                )
        for node in () if options.start_empty else self._nodes:
            has_responded = node.id in self._locations.found if is_looked_up else node.is_ready
            if not has_responded or node.id in self._survey.failed:
                return f"may have data on {node.name}, which does not respond: wait for it, or add --start-empty"
            projects = self._survey.nodes[node.id].projects if node.id in self._survey.nodes else {}
            if project := next((name for name in options.projects if name in projects), ""):
                return f"may have data in the Compose project {project} on {node.name}: if not, add --start-empty"
        return ""

    def _plan_nested(self, directories: Sequence[_Directory]) -> None:
        plan = self._plan
        inner = [(one, plan.volumes[one.source]) for one in directories if one.source in plan.volumes]
        unused = {one.source for one in directories if not one.exists and not one.writers}
        for directory, volume in inner:
            # Code that is mounted as `.:/app` does not read a database's files, and must not count as their writer.
            is_private = any(is_database(bind.service.spec) for bind in directory.writers)
            for bind in self._binds:
                is_code = self._project.directory.is_relative_to(bind.source)
                if path_below(volume.source, bind.source) and not (is_private and is_code):
                    plan.nested.append((bind, volume))
                    if bind.source in unused:  # there is nothing to send, so only the volumes inside are mounted
                        plan.volumes.setdefault(bind.source, volume)

    def _report(self, directory: _Directory, volume: ProjectVolume) -> None:
        chosen = {service.short for service in self._request.desired.services}
        if chosen.isdisjoint(bind.service.short for bind in directory.binds):
            return
        path = self._project.display(directory.source)
        if volume.name not in self._volume_names:
            self._new_volumes[path] = volume.name
        elif directory.content:
            name, bind = printable(directory.content), directory.writers[0]
            entry = bind.edit(f"{path}/{name}", f"{bind.target}/{name}", read_only=True)
            whole = ", or `:ro` to send the directory instead" if len(directory.writers) == len(directory.binds) else ""
            command = shlex.join(["swarmpy", "volume", "import", volume.name, volume.source])
            self._plan.warnings.append(
                f"{path} is a volume, which hides this machine's files there, such as {name}: add {entry} to send that "
                f"file{whole}; to replace the volume's data with them, run `{command}`"
            )

    def _deployed(self, bind: BindMount) -> ContainerSpec:
        return self._containers.get(bind.service.spec.name, ContainerSpec())

    def _parents(self, source: str) -> list[str]:
        """Return the directories above a source that could be volumes, innermost first."""
        return [str(path) for path in PurePosixPath(source).parents if not self._project.directory.is_relative_to(path)]

    def _volume(self, source: str) -> ProjectVolume:
        return ProjectVolume(self._request.name, source, self._project.display(source))

    def _has_volume(self, source: str) -> bool:
        return self._volume(source).name in self._volume_names
