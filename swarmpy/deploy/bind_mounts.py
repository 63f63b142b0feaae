"""The check of a stack's bind mounts against the nodes. Mounts of project files that the nodes lack become uploads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from swarmpy.client import TaskFilter
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.warning_format import format_warnings
from swarmpy.deploy.archives import with_stored_payloads
from swarmpy.deploy.packing.bind_mounts import (
    BindMount,
    Deployed,
    MountDecision,
    archive_name,
    bind_mounts,
    decide_host_path,
    decide_project_path,
)
from swarmpy.deploy.packing.project_files import MountSource, Project
from swarmpy.deploy.packing.uploads import UploadBuilder, ignored_files_note, upload_warnings, with_uploads
from swarmpy.errors import SwarmError

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.packing.project_volumes import ProjectVolumePlan
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.workload.service import Service


async def resolve_bind_mounts(
    listener: MessageListener,
    client: Client,
    request: DeployRequest,
    existing: Sequence[Service],
    found: StackDiagnostics,
    volumes: ProjectVolumePlan,
) -> DeployRequest:
    """Return the request with volumes and uploads in place of the project's paths. Nothing is sent yet."""
    request = _map_services(request, volumes.with_volumes)
    request = await _resolve_uploads(listener, client, request, existing, found, volumes)
    return _map_services(request, volumes.with_nested_volumes)


def _map_services(request: DeployRequest, change: Callable[[StackService], StackService]) -> DeployRequest:
    desired = replace(request.desired, services=list(map(change, request.desired.services)))
    return replace(request, desired=desired, whole=list(map(change, request.whole)))


async def _resolve_uploads(
    listener: MessageListener,
    client: Client,
    request: DeployRequest,
    existing: Sequence[Service],
    found: StackDiagnostics,
    volumes: ProjectVolumePlan,
) -> DeployRequest:
    binds = [bind for service in request.desired.services for bind in bind_mounts(service)]
    chosen = {service.short for service in request.desired.services}
    uploaded = [bind for bind in volumes.merged if bind.service.short in chosen]
    if not binds and not uploaded:
        return request
    project = Project(request.images.directory, request.working_directory, Path.home(), request.environ)
    planner = _MountPlanner(client, request, project, await _fetch_deployed(client, binds, existing))
    notes = StackDiagnostics()  # kept apart so that --strict ignores them: these mounts may work
    for bind, decision in await planner.decide(binds):
        if decision.upload:
            uploaded.append(bind)
        elif decision.error:
            found.error(bind.node, bind.path, decision.error)
        elif decision.warning:
            notes.warn(bind.node, bind.path, decision.warning)
        elif decision.note:
            listener.warn_once(f"Note: {decision.note}")
    specs = {service.name: service.effective_spec for service in existing}
    builder = UploadBuilder(request.name, project, request.desired.services, found, specs, volumes)
    built = await asyncio.to_thread(builder.build, uploaded)
    for bind, upload in built:
        relative = project.display(bind.source)
        for warning in upload_warnings(bind, upload.files, relative):
            found.warn(bind.node, bind.path, warning)
        if upload.files.ignored:
            notes.warn(bind.node, bind.path, ignored_files_note(bind, upload.files, relative))
    for warning in format_warnings(notes.warnings):
        listener.warn(f"Warning: {warning}")
    parts = {part.name: part for _, upload in built for part in upload.parts}
    data = [*request.data, *await with_stored_payloads(client, request.name, list(parts.values()), found)]
    services = [with_uploads(service, built) for service in request.desired.services]
    return replace(request, desired=replace(request.desired, services=services), data=data)


async def find_uploads(
    client: Client, request: DeployRequest, project: Project, existing: Sequence[Service], binds: Sequence[BindMount]
) -> list[BindMount]:
    """Return those of `binds` that a deploy of their services would upload, unless they became volumes."""
    planner = _MountPlanner(client, request, project, await _fetch_deployed(client, binds, existing))
    return [bind for bind, decision in await planner.decide(binds) if decision.upload]


async def _fetch_deployed(
    client: Client, binds: Sequence[BindMount], existing: Sequence[Service]
) -> dict[str, Deployed]:
    """Return the deployed state of the services in `binds`, by name.

    Tasks are fetched only for services with mounts.
    """
    deployed = {service.name: Deployed(service) for service in existing}
    found = {bind.service.spec.name: deployed.get(bind.service.spec.name, Deployed()) for bind in binds}
    ids = tuple(
        deployed.service.id
        for deployed in found.values()
        if deployed.service and deployed.service.spec.task.container.mounts
    )
    tasks = await client.tasks.list(TaskFilter(service_ids=ids)) if ids else []
    return {
        name: deployed._replace(
            tasks=[task for task in tasks if deployed.service and task.service_id == deployed.service.id]
        )
        for name, deployed in found.items()
    }


class _MountPlanner:
    """Decides whether to keep or upload each bind mount.

    It queries the nodes only for mounts that cannot be decided from the deployed spec.
    """

    def __init__(
        self,
        client: Client,
        request: DeployRequest,
        project: Project,
        deployed: Mapping[str, Deployed],
    ) -> None:
        self._client, self._request, self._project = client, request, project
        self._deployed = deployed

    def is_uploaded(self, bind: BindMount) -> bool:
        name = archive_name(self._request.name, bind, self._project.display(bind.source))
        return self._deployed[bind.service.spec.name].has_archive(name)

    async def decide(self, binds: Sequence[BindMount]) -> list[tuple[BindMount, MountDecision]]:
        settled = [(bind, self._settle(bind)) for bind in binds]
        decisions = [(bind, decision) for bind, decision in settled if decision is not None]
        if not (undecided := [bind for bind, decision in settled if decision is None]):
            return decisions
        client = self._client
        nodes = await client.nodes.list()
        locations = await client.host_paths.locate(self._request.name, {bind.source for bind in undecided})
        for bind in undecided:
            if self._is_in_project(bind):
                decision = decide_project_path(bind, self._deployed[bind.service.spec.name], nodes, locations)
                if decision.may_upload and await self._can_send(bind):
                    decision = MountDecision(upload=True)
            else:
                may_appear = self._request.detach or any(_may_create(other, bind) for other in binds)
                decision = decide_host_path(bind, nodes, locations, may_appear=may_appear)
            decisions.append((bind, decision))
        return decisions

    async def _can_send(self, bind: BindMount) -> bool:
        """Return whether the source of a read-only bind mount can be uploaded.

        It must be within the upload limits, and no service of the stack may write to it.
        """
        source = PurePosixPath(bind.source)
        for service in self._request.whole or self._request.desired.services:
            written = (PurePosixPath(other.source) for other in bind_mounts(service) if not other.mount.read_only)
            if any(source.is_relative_to(path) or path.is_relative_to(source) for path in written):
                return False
        try:
            await asyncio.to_thread(self._project.read, MountSource(Path(source), True, bind.hidden))
        except SwarmError:
            return False  # it stays a bind mount, with a warning
        return True

    def _settle(self, bind: BindMount) -> MountDecision | None:
        deployed = self._deployed[bind.service.spec.name]
        if not self._is_in_project(bind):
            return MountDecision() if deployed.binds(bind.source) else None
        if deployed.has_run_with(bind.source):
            return MountDecision()
        return MountDecision(upload=True) if bind.relative_source and self.is_uploaded(bind) else None

    def _is_in_project(self, bind: BindMount) -> bool:
        return bool(bind.relative_source) or self._project.contains(PurePosixPath(bind.source))


def _may_create(writer: BindMount, bind: BindMount) -> bool:
    is_above = PurePosixPath(writer.source) in PurePosixPath(bind.source).parents
    return is_above and not writer.mount.read_only and writer.service.short != bind.service.short
