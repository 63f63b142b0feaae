"""The step of a deploy that decides which of a project's directories are data: volumes, or parts of an upload.

The first row that applies to a path of the project decides:

    it is a file, or a deployed bind mount                                  no volume
    it has files here, and no service writes to it, or they were sent       no volume
    its volume exists                                                       that volume
    it is empty here, and looks forgotten or was sent before                refused
    a directory above it has a volume                                       a subpath of that volume
    it has no files to send, and a writable upload above it shows it        shared with that upload
    it has files here, or no service writes to it                           no volume
    a node has the path or the Compose project, or cannot tell              a bind mount, or refused
    it is outside the project, and another stack has a volume for it        refused
    otherwise                                                               a new volume

A shared path stays shared, whatever files it has here. Of a shared path or a volume, only tracked files are sent.

`bind_mounts.py` handles the paths that get no volume. The managers refuse a new volume if the service has data
elsewhere (`manager/volumes/checks/hidden_data.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from swarmpy.client import SecretFilter
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.bind_mounts import find_uploads
from swarmpy.deploy.packing.bind_mounts import BindMount, Deployed, NodeCensus, abbreviate, bind_mounts
from swarmpy.deploy.packing.git_files import find_work_tree
from swarmpy.deploy.packing.project_files import MountSource, Project, find_content, printable
from swarmpy.deploy.packing.project_volumes import (
    SHARED_LABEL,
    ProjectVolume,
    ProjectVolumePlan,
    is_for_init_scripts,
    looks_like_file,
    path_below,
    shown_path,
)
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.deploys.adoption import Survey, SurveyQuery
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount
from swarmpy.model.storage.engines import DATABASE_SUFFIXES
from swarmpy.model.storage.host_paths import PathLocations
from swarmpy.model.storage.sent_directories import merged_volumes
from swarmpy.model.storage.services.shared_volumes import are_nested
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.workload.update_defaults import is_database

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.workload.service import Service


async def plan_project_volumes(
    client: Client, request: DeployRequest, existing: Sequence[Service], feature_level: int
) -> ProjectVolumePlan:
    """Return the volumes for a stack's data directories. A deploy of some services decides as a full deploy would."""
    return await _VolumePlanner(client, request, existing, feature_level).plan()


@dataclass(frozen=True)
class _Directory:
    """A directory that services mount.

    Attributes:
        content: one of the files that it has on this machine, if it has any.
        outer: the writable mounts above it that show it, outermost first.
    """

    source: str
    binds: Sequence[BindMount]
    exists: bool
    content: str
    outer: Sequence[BindMount]

    @property
    def covered(self) -> frozenset[str]:
        return _covered(self.binds)

    @property
    def writers(self) -> list[BindMount]:
        return [bind for bind in self.binds if not bind.mount.read_only]


def _covered(binds: Sequence[BindMount]) -> frozenset[str]:
    """Return the paths below a source that none of its mounts shows."""
    return frozenset.intersection(*(bind.hidden for bind in binds))


def _is_written_through(source: str, bind: BindMount) -> bool:
    """Return whether a writable mount above a source shows it, at a path without symbolic links. This blocks."""
    inner = "" if bind.mount.read_only else shown_path(source, bind)
    return bool(inner) and os.path.realpath(source) == f"{os.path.realpath(bind.source)}/{inner}"


def _is_private(binds: Sequence[BindMount]) -> bool:
    return any(is_database(bind.service.spec) for bind in binds if not bind.mount.read_only)


def _new_volumes_note(names: Mapping[str, str]) -> str:
    """Return the note on the paths that become volumes. `names` has each path's volume."""
    becomes = "becomes an empty volume" if len(names) == 1 else "become empty volumes"
    return (
        f"{join_words(list(names))} {becomes} ({', '.join(names.values())}); only files that Git tracks are sent "
        "there: for others, use `swarmpy service cp`"
    )


class _VolumePlanner:
    def __init__(self, client: Client, request: DeployRequest, existing: Sequence[Service], feature_level: int) -> None:
        self._client, self._request, self._existing = client, request, existing
        self._may_merge = feature_level >= features.DATA_RULES  # COMPAT(0.11.0): 0.9.0 cannot merge into a volume
        self._project = Project(request.images.directory, request.working_directory, Path.home(), request.environ)
        binds = (bind for service in request.whole or request.desired.services for bind in bind_mounts(service))
        self._binds = [bind for bind in binds if bind.relative_source or self._project.contains(Path(bind.source))]
        self._containers = {service.name: service.spec.task.container for service in existing}
        self._volume_names = {mount.source for container in self._containers.values() for mount in container.mounts}
        self._plan = ProjectVolumePlan()
        self._survey, self._locations = Survey(), PathLocations()
        self._nodes: Sequence[Node] = ()
        self._sent_paths: Collection[str] = ()
        self._shared_paths: Collection[str] = ()
        self._uploads: Sequence[BindMount] = ()  # the mounts in `_Directory.outer` that are uploaded
        self._other_volumes: dict[str, Mount] = {}  # other stacks' project volumes, by path
        self._new_volumes: dict[str, str] = {}

    async def plan(self) -> ProjectVolumePlan:
        directories = await asyncio.to_thread(lambda: list(self._read_directories())) if self._binds else []
        candidates = [directory for directory in directories if self._may_be_volume(directory)]
        await self._query_uploads(directories)
        await self._query_swarm([directory for directory in candidates if not self._has_volume(directory.source)])
        for directory in directories:
            is_candidate = directory in candidates
            if await self._is_shared(directory, may_begin=is_candidate):
                self._plan.shared[directory.source] = self._root(directory)
            elif is_candidate and (volume := self._choose(directory)):
                self._plan.volumes[directory.source] = volume
                await self._plan_merge(directory, volume)
                self._volume_names.add(volume.name)
        self._plan_nested(candidates)
        for directory in directories:
            if directory.source not in self._plan.volumes and self._is_chosen(directory):
                await self._report_sharing(directory)
        self._plan.notes += [_new_volumes_note(self._new_volumes)] if self._new_volumes else []
        return self._plan

    def _read_directories(self) -> Iterator[_Directory]:
        """Yield the sources that may be data, outermost first. This blocks."""
        for source in sorted({bind.source for bind in self._binds}):
            binds, exists = [bind for bind in self._binds if bind.source == source], os.path.lexists(source)
            is_bound = any(Deployed(service).binds(source) for service in self._existing)
            is_file = exists and not os.path.isdir(source)  # noqa: PTH112  # Path.is_dir may raise
            if is_bound or is_file or self._project.directory.is_relative_to(source):
                continue
            content = find_content(Path(source), _covered(binds)) if exists else ""
            outer = [] if _is_private(binds) else [bind for bind in self._binds if _is_written_through(source, bind)]
            yield _Directory(source, binds, exists, content, sorted(outer, key=lambda bind: bind.source))

    def _may_be_volume(self, directory: _Directory) -> bool:
        deployed = ((bind.target, self._deployed(bind)) for bind in directory.binds)
        is_sent = any(at in writable_archives(spec) and at not in merged_volumes(spec) for at, spec in deployed)
        return not directory.content or bool(directory.writers and (self._has_volume(directory.source) or not is_sent))

    async def _query_uploads(self, directories: Sequence[_Directory]) -> None:
        if not directories:
            return
        wanted = SecretFilter(labels={STACK_LABEL: self._request.name, ARCHIVE_LABEL: ""})
        parts = [part.spec.labels for part in await self._client.secrets.list(wanted)]
        self._sent_paths = {labels[ARCHIVE_LABEL] for labels in parts}
        self._shared_paths = {labels[ARCHIVE_LABEL] for labels in parts if SHARED_LABEL in labels}
        outer = [bind for bind in self._binds if any(bind in directory.outer for directory in directories)]
        self._uploads = await find_uploads(self._client, self._request, self._project, self._existing, outer)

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
        if any(self._project.display(source).startswith("../") for source in empty):
            others = (listed.service for listed in await client.services.list() if listed.service.stack != stack)
            mounts = (mount for service in others for mount in service.spec.task.container.mounts)
            paths_of = ((mount.labels.get(PROJECT_PATH_LABEL, ""), mount) for mount in mounts)
            self._other_volumes = {path: mount for path, mount in paths_of if path.startswith("../")}

    def _root(self, directory: _Directory) -> str:
        """Return the outermost writable upload that shows a directory; empty if there is none."""
        return next((bind.source for bind in directory.outer if bind in self._uploads), "")

    async def _is_shared(self, directory: _Directory, *, may_begin: bool) -> bool:
        """Return whether a directory is a part of a writable upload's data, and so gets none of the untracked files."""
        source = directory.source
        if any(map(self._has_volume, (source, *self._parents(source)))):
            return False
        if self._project.display(source) in self._shared_paths:
            return bool(self._root(directory) or directory.writers)
        if not may_begin or not self._root(directory) or await self._tracked_content(directory):
            return False
        if not directory.writers:
            return directory.exists or not self._why_forgotten(directory)
        return not self._why_forgotten(directory) and not self._why_not_new(source)

    async def _tracked_content(self, directory: _Directory) -> frozenset[str]:
        """Return the files that would be merged into a directory's data."""
        if not directory.content:
            return frozenset()
        source = MountSource(Path(directory.source), False, directory.covered, is_data=True)
        try:
            return (await asyncio.to_thread(self._project.read, source)).content
        except SwarmError:
            return frozenset({directory.content})  # the upload fails likewise, and reports it with the file's line

    async def _plan_merge(self, directory: _Directory, volume: ProjectVolume) -> None:
        """Send the tracked files of a volume's directory. Once there are none left, a merge has to remove them."""
        tracked = await self._tracked_content(directory) if self._may_merge and directory.writers else frozenset()
        was_merged = self._was_merged(directory)
        self._plan.merged += directory.writers if tracked or was_merged else ()
        if was_merged and directory.content and not await asyncio.to_thread(find_work_tree, Path(directory.source)):
            self._plan.refusals[directory.source] = (
                "it is outside any Git repository, so its tracked files are unknown: deploy from a clone"
            )
        if not self._is_chosen(directory):
            return
        if volume.name not in self._volume_names:
            self._new_volumes[self._project.display(directory.source)] = volume.name
        elif directory.writers and (unsent := await self._describe_unsent(directory, tracked)):
            is_whole = len(directory.writers) == len(directory.binds)
            command = shlex.join(["swarmpy", "volume", "import", volume.name, volume.source])
            self._plan.warnings.append(
                f"{self._project.display(directory.source)} is a volume, which hides {unsent}"
                f"{', or `:ro` to send the directory instead' if is_whole else ''}; to replace the volume's data with "
                f"them, run `{command}`"
            )

    def _was_merged(self, directory: _Directory) -> bool:
        return any(bind.target in merged_volumes(self._deployed(bind)) for bind in directory.writers)

    async def _report_sharing(self, directory: _Directory) -> None:
        path, root = self._project.display(directory.source), self._root(directory)
        data = f"what tasks write there through the mount of {self._project.display(root)}" if root else "tasks' files"
        is_new = path not in self._sent_paths
        if directory.source in self._plan.shared:
            if unsent := await self._describe_unsent(directory, await self._tracked_content(directory)):
                self._plan.notes.append(f"{path} has {data}, and not {unsent}")
            elif is_new:
                self._plan.notes.append(f"{path} has no files to send, so it has {data}")
        elif root and is_new and directory.content and not directory.writers:
            source = MountSource(Path(directory.source), False, is_data=True)
            with contextlib.suppress(SwarmError):  # the upload of `root` reports it
                if len((await asyncio.to_thread(self._project.read, source)).entries) == 1:
                    self._plan.notes.append(f"{path} gets this machine's files: if it needs {data}, remove its `:ro`")

    async def _describe_unsent(self, directory: _Directory, sent: Collection[str]) -> str:
        """Name a file in a data directory that is not sent, with the edit that sends it; empty if there is none."""
        skipped = directory.covered.union(sent)
        name = directory.content and await asyncio.to_thread(find_content, Path(directory.source), skipped)
        if not name:
            return ""
        name, bind = printable(name), (directory.writers or directory.binds)[0]
        entry = bind.edit(f"{self._project.display(directory.source)}/{name}", f"{bind.target}/{name}", read_only=True)
        return f"this machine's files there, such as {name}: add {entry} to send that file"

    def _is_chosen(self, directory: _Directory) -> bool:
        chosen = {service.short for service in self._request.desired.services}
        return not chosen.isdisjoint(bind.service.short for bind in directory.binds)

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
        if directory.content or self._was_merged(directory):
            return ""
        is_sent = any(bind.target in archives(self._deployed(bind)) for bind in directory.binds)
        if is_sent or self._project.display(directory.source) in self._sent_paths:
            return "has no files on this machine, but an earlier deploy has sent some"
        if not directory.exists and directory.source.endswith(DATABASE_SUFFIXES):
            return "does not exist, and a single file cannot become a volume"
        if not directory.exists and any(looks_like_file(bind.source, bind.target) for bind in directory.binds):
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
        unused = {source for source in unused if self._project.display(source) not in self._shared_paths}
        for directory, volume in inner:
            # Code that is mounted as `.:/app` does not read a database's files, and must not count as their writer.
            is_private = _is_private(directory.binds)
            for bind in self._binds:
                is_code = self._project.directory.is_relative_to(bind.source)
                if path_below(volume.source, bind.source) and not (is_private and is_code):
                    plan.nested.append((bind, volume))
                    if bind.source in unused:  # there is nothing to send, so only the volumes inside are mounted
                        plan.volumes.setdefault(bind.source, volume)
                        plan.shared.pop(bind.source, None)

    def _deployed(self, bind: BindMount) -> ContainerSpec:
        return self._containers.get(bind.service.spec.name, ContainerSpec())

    def _parents(self, source: str) -> list[str]:
        """Return the directories above a source that could be volumes, innermost first."""
        return [str(path) for path in PurePosixPath(source).parents if not self._project.directory.is_relative_to(path)]

    def _volume(self, source: str) -> ProjectVolume:
        return ProjectVolume(self._request.name, source, self._project.display(source))

    def _has_volume(self, source: str) -> bool:
        return self._volume(source).name in self._volume_names
