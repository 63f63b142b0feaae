"""What a plan or a deploy means for databases: mounts that hide their data, and data outside any volume."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.deploy.packing.bind_mounts import abbreviate
from swarmpy.errors import Problem, SwarmError
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.data_directory import DataDirectory, find_data_directory, find_problem, may_move_data
from swarmpy.model.storage.engines import DATABASE_LABEL, official_postgres_base
from swarmpy.model.storage.image_volumes import engine_volumes, inherited_paths, with_image_volumes
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.workload.template import lasting_template

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.storage.unsaved_files import UnsavedDatabase
    from swarmpy.model.workload.service import Service


async def check_data_directories(
    resolver: ServiceImageResolver, stack: str, services: Sequence[StackService], existing: Sequence[Service]
) -> None:
    """Raise an error if a service's mounts would make PostgreSQL exit, or start without its existing data.

    The services' images must already be pinned to digests.
    """

    async def find(spec: ServiceSpec) -> DataDirectory | None:
        base = spec.labels.get(DATABASE_LABEL) or await resolver.predict_database(spec.task.container.image)
        return find_data_directory(spec.task, base or official_postgres_base(spec))

    deployed, errors = {service.name: service for service in existing}, list["StackDiagnostic"]()
    for service in services:
        before = deployed.get(service.spec.name)
        spec = with_image_volumes(service.spec, inherited_paths(service.spec, before.image_volumes if before else ()))
        # Image lookups count against a registry's rate limit, so make them only for changes that may move PostgreSQL's
        # data.
        if may_move_data(before.effective_spec if before else None, spec) and (new := await find(spec)):
            problem = find_problem(spec.name, await find(before.effective_spec) if before else None, new)
            errors += locate(service, [Problem("task.container.mounts", problem)] if problem else [])
    if errors:
        raise deploy_error("", stack, (), errors)


def new_engine_volumes(deployed: Service | None, spec: ServiceSpec) -> list[str]:
    """Return the database directories for which the managers will add volumes when a service gets this spec."""
    if deployed is not None and lasting_template(deployed.spec) == lasting_template(spec):
        return []
    return [path for path in engine_volumes(spec) if deployed is None or path not in deployed.image_volumes]


def carried_paths(step: DeployStep) -> list[str]:
    """Return the paths whose files an update moves from the old tasks into new volumes. Those tasks must stop first."""
    return [] if step.spec and step.spec.update.order is UpdateOrder.START_FIRST else _new_volume_paths(step)


def _new_volume_paths(step: DeployStep) -> list[str]:
    if step.action is not DeployAction.UPDATE or not step.spec:
        return []
    old_mounts = step.service.spec.task.container.mounts if step.service else ()
    mounted = {normalize_path(mount.target) for mount in old_mounts}
    return [path for path in new_engine_volumes(step.service, step.spec) if path not in mounted]


class UnsavedDatabases:
    """Reports the databases that a deploy's new tasks will start without, because their files are in no volume.

    The nodes find these databases. A finding never blocks a deploy, even with `--strict`: the fix is itself a deploy,
    and the node keeps the old task's files.
    """

    def __init__(self, listener: MessageListener, client: Client, stack: str) -> None:
        self._listener, self._client, self._stack = listener, client, stack
        self._replaced: set[str] = set()
        self._before: Sequence[UnsavedDatabase] = ()
        self._lost: list[UnsavedDatabase] = []

    async def inspect_before(self, steps: Sequence[DeployStep]) -> None:
        """Find the databases of the running tasks that these steps replace."""
        updates = (step for step in steps if step.action is DeployAction.UPDATE)
        self._replaced = {
            step.name for step in updates if step.service and step.spec and replaces_tasks(step.service.spec, step.spec)
        }
        self._before = await self._fetch()
        carried = {step.name: tuple(f"{path}/" for path in carried_paths(step)) for step in steps}
        for step in steps:
            for path in () if carried[step.name] else _new_volume_paths(step):
                self._listener.warn(
                    f"Warning: {step.name}: its new volume at {path} starts empty, since the new task starts before "
                    "the old one has saved; to carry the data over, make this update with `order: stop-first`"
                )
        running = (database for database in self._before if not database.volume)
        self._lost = [database for database in running if not database.path.startswith(carried[database.service])]

    async def inspect_after(self) -> None:
        """Add the databases that were found only when their task stopped.

        A node scans running tasks only once a minute.
        """
        self._lost += (database for database in await self._fetch() if database.volume and database not in self._before)

    def report_warnings(self) -> None:
        for name in sorted({database.service for database in self._lost}):
            paths = abbreviate(sorted({database.path for database in self._lost if database.service == name}))
            self._listener.warn(
                f"Warning: {name}: new tasks start without the data in {paths}, a database outside any volume\n"
                "  Keep it in a named volume. The old task's copy is not deleted: `swarmpy alert issues` shows how to "
                "save it.\n"
                f"  If it is not needed, run `swarmpy service acknowledge {shlex.quote(name)}`."
            )

    async def _fetch(self) -> list[UnsavedDatabase]:
        try:
            databases = await self._client.services.unsaved_databases(self._stack) if self._replaced else []
        except SwarmError as error:
            self._listener.warn_once(f"Note: it is unknown whether a database is outside a volume: {error.message}")
            return []
        return [database for database in databases if database.service in self._replaced]
