"""Refuses a new service that would write to another container's data, or start empty although Docker has its data."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.deploy.packing.project_files import printable
from swarmpy.errors import Problem, precondition
from swarmpy.model.deploys.adoption import Adoption, DockerObject, Survey, SurveyQuery
from swarmpy.model.states import Runtime
from swarmpy.model.storage.engines import is_temporary
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.model.storage.mount_records import MountRecord, mounts_of
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.services.shared_volumes import can_run_on
from swarmpy.parsing.engine_paths import is_literal_path

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.workload.service import Service


class NewData(NamedTuple):
    """A host `path` or a `volume` that a new service mounts and the stack has not used yet.

    `field` identifies the mount within the service, for error messages.
    """

    service: StackService
    field: str
    path: str = ""
    volume: str = ""


def docker_names(volume: str, stack: str, projects: Sequence[str]) -> tuple[str, ...]:
    """Return the names that a stack's volume may have had in these Compose projects, the likeliest first."""
    key = volume.removeprefix(f"{stack}_")
    return tuple(dict.fromkeys((*(f"{project}_{key}" for project in projects if key != volume), volume)))


def _written_path(record: MountRecord) -> str:
    """Return the node's path that a mount writes to, directly or through a volume's `device`; empty if none."""
    path = record.mount.driver_options.get("device", "") if record.is_node_volume else record.path
    is_literal = path.startswith("/") and is_literal_path(path)
    return normalize_path(path) if is_literal and not record.mount.read_only else ""


def new_data(services: Sequence[StackService], existing: Sequence[Service]) -> Iterator[NewData]:
    """Yield the paths and volumes that these services mount, and no deployed service of their stack does."""
    deployed = [record for service in existing for record in mounts_of(service.spec.task).all]
    known = {"", *(record.source for record in deployed), *map(_written_path, deployed)}
    for service in services:
        for number, record in enumerate(mounts_of(service.spec.task).all):
            field = f"task.container.mounts[{number}]"
            if (path := _written_path(record)) not in known:
                yield NewData(service, field, path=path)
            elif record.is_plain_volume and record.volume not in known:
                yield NewData(service, field, volume=record.volume)


def _anonymous_data(
    request: DeployRequest, services: Sequence[StackService], survey: Survey
) -> Iterator[tuple[NewData, str, DockerObject]]:
    """Yield each `VOLUME` path of a service's image whose data is in an anonymous Docker volume, with the node's id."""
    for node_id, node_survey in survey.nodes.items():
        projects = [name for name in request.migration.projects if name in node_survey.projects]
        for project, service in itertools.product(projects, services):
            mounted = {normalize_path(mount.target) for mount in service.spec.task.container.mounts if mount.source}
            for path in node_survey.projects[project].anonymous.get(service.short, ()):
                if path not in mounted and not is_temporary(path):
                    volume = volume_name(request.name, service.spec.name, path)
                    data = NewData(service, "task.container.image", volume=volume)
                    yield data, node_id, DockerObject(f"at {path}", project)


async def check_first_use(
    client: Client, request: DeployRequest, existing: Sequence[Service], adoption: Adoption | None
) -> None:
    """Refuse a deploy whose new services would share another container's data, or ignore their data in Docker.

    Raises:
        SwarmError: FAILED_PRECONDITION, with the commands to adopt the data or to start empty.
    """
    options, deployed = request.migration, {service.name for service in existing}
    new = (service for service in request.desired.services if service.spec.name not in deployed)
    services = [service for service in new if service.spec.task.runtime is Runtime.CONTAINER]
    if not services or (options.start_empty and options.share_data):
        return
    unchecked = new_data(services, existing)
    wanted = [data for data in unchecked if not (options.share_data if data.path else options.start_empty)]
    volumes = {data.volume: docker_names(data.volume, request.name, options.projects) for data in wanted if data.volume}
    query = SurveyQuery(request.name, options.projects, tuple({data.path for data in wanted if data.path}), volumes)
    survey = await client.adoptions.survey(query)
    anonymous = [] if options.start_empty else list(_anonymous_data(request, services, survey))
    if anonymous:
        more: dict[str, tuple[str, ...]] = {data.volume: () for data, _, _ in anonymous}
        survey = await client.adoptions.survey(SurveyQuery(query.stack, query.projects, query.paths, volumes | more))
    nodes = {node.id: node for node in await client.nodes.list()} if survey.nodes or survey.failed else {}
    verdict = FirstUseVerdict(request, survey, nodes, may_adopt=not existing)
    verdict.check(wanted, anonymous)
    if adoption is not None and not existing and not options.start_empty:
        verdict.check_adopted(adoption, services[0])
    if verdict.errors:
        raise precondition("\n".join((deploy_error("", request.name, (), verdict.errors).message, *verdict.fixes)))


class FirstUseVerdict:
    """Turns the nodes' reports on Docker's data (`survey`) into errors, and the commands that fix them. Pure.

    Args:
        may_adopt: the stack has no services yet.
    """

    def __init__(self, request: DeployRequest, survey: Survey, nodes: Mapping[str, Node], *, may_adopt: bool) -> None:
        self._request, self._survey, self._nodes, self._may_adopt = request, survey, nodes, may_adopt
        self.errors: list[StackDiagnostic] = []
        self.fixes: dict[str, None] = {}

    def check(self, wanted: Sequence[NewData], anonymous: Sequence[tuple[NewData, str, DockerObject]]) -> None:
        for data in wanted:
            if not data.path and data.volume in self._survey.present:
                continue
            for node_id, node_survey in self._survey.nodes.items():
                if writers := node_survey.writers.get(data.path):
                    self._second_writer(data, node_id, writers[0])
                elif volume := node_survey.docker_volumes.get(data.volume):
                    self._empty_start(data, node_id, volume)
            for node_id, cause in self._survey.failed.items():
                if node_id in self._nodes and can_run_on(data.service.spec, self._nodes[node_id]):
                    flag = "--share-data" if data.path else "--start-empty"
                    self._add(data, f"cannot tell what else uses it on node {self._name(node_id)}: {cause}")
                    self._fix(f"Deploy again when the node responds or is down. To skip this check, add {flag}")
        for data, node_id, volume in anonymous:
            if data.volume not in self._survey.present:
                self._empty_start(data, node_id, volume)

    def check_adopted(self, adoption: Adoption, first: StackService) -> None:
        """Add an error if the adoption has copied no data yet, or if the adopted Compose project is running again."""
        if not adoption.copied_at:
            problem = f"the adoption of the Compose project {adoption.project} was interrupted"
        elif self._survey.runs(adoption):
            problem = f"the adopted Compose project {adoption.project} is running again, on its own copy of the data"
        else:
            return
        self._add(NewData(first, "name"), problem)
        self._offer_adoption(adoption.project)
        self._fix(f"To deploy without Docker's data: {self._request.migration.command('--start-empty')}")

    def _second_writer(self, data: NewData, node_id: str, writer: DockerObject) -> None:
        self._add(
            data,
            f"container {printable(writer.name)} also writes to {printable(data.path)} on node {self._name(node_id)}, "
            "and a second writer would destroy a database there",
        )
        if not self._offer_adoption(writer.project):
            self._fix("To take its place, remove that container first")
        self._fix("To start empty, mount another directory or a volume")
        self._fix(f"If both are meant to write there: {self._request.migration.command('--share-data')}")

    def _empty_start(self, data: NewData, node_id: str, volume: DockerObject) -> None:
        node = self._name(node_id)
        self._add(data, f"would start empty, while Docker's volume {printable(volume.name)} on node {node} has data")
        if not self._offer_adoption(volume.project):
            command = shlex.join(["swarmpy", "volume", "import", "--node", node, data.volume, "DIRECTORY"])
            self._fix(f"To copy the data, stop what writes to it, and run: {command}")
        self._fix(f"To start empty: {self._request.migration.command('--start-empty')}")

    def _offer_adoption(self, project: str) -> bool:
        if project and self._may_adopt:
            flags = ("--adopt",) if project == self._request.name else ("--adopt", "--from-project", project)
            command = self._request.migration.command(*flags)
            self.fixes = {f"To take over the Compose project with its data, as an admin: {command}": None, **self.fixes}
        return bool(project) and self._may_adopt

    def _add(self, data: NewData, message: str) -> None:
        self.errors += locate(data.service, [Problem(data.field, message)])

    def _fix(self, line: str) -> None:
        self.fixes[line] = None

    def _name(self, node_id: str) -> str:
        return self._nodes[node_id].name if node_id in self._nodes else node_id
