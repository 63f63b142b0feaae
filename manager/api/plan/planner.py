"""The plan of a stack, from which `stack plan` and `stack deploy` take their refusals, warnings and table.

    step                                                      rules
    find the bind mounts' sources on the nodes                `host_paths.py`
    look for renamed services                                 `volumes/checks/renames.py`
    check each object, and write it to an overlay             `dry_run.py`, `writes.py`
    review and label the services that share data             `volumes/checks/sharing.py`
    describe the services that the overlay then has           `volumes/checks/behavior.py`

The planner yields to the event loop after each object, and the store may change meanwhile. That is as exact as a plan
can be, since the deploy comes later still. It checks each write again.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final

from msgspec import msgpack
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.compose.diff.equivalence import are_equivalent
from swarmpy.compose.order import StackService
from swarmpy.compose.plan import DeployAction, deploy_order, plan_service
from swarmpy.errors import Code, Problem, SwarmError, invalid
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.access.visibility import unfiltered, visible
from swarmpy.manager.api.dry_run import MAX_REFUSALS, image_of_earlier_data, review_spec, service_notes, validate_spec
from swarmpy.manager.api.host_paths import PathLocator, literal_paths, placement_labels
from swarmpy.manager.api.plan.writes import TrialWrites
from swarmpy.manager.api.route_limits import check_deploy_routes
from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.deploys.results import find_service
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, NODES, SECRETS, SERVICES, Table
from swarmpy.manager.volumes.checks.behavior import StackDescriber, adds_data
from swarmpy.manager.volumes.checks.renames import find_renames
from swarmpy.manager.volumes.checks.sharing import read_sharing
from swarmpy.manager.volumes.data_users import stack_services
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.deploy_limits import check_deploy_names, check_deploy_size
from swarmpy.model.deploys.deploy_run import MAX_STAGED_BYTES, DesiredService, StackObject
from swarmpy.model.deploys.stack_plan import (
    DryRunResult,
    Finding,
    PlannedService,
    PlanRequest,
    ServiceBehavior,
    Severity,
)
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.image_volumes import can_keep_volumes, unnamed_data_paths
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.parsing.mounts import written_directories
from swarmpy.rpc.convert import pack, unpack

_TABLES: Final[dict[str, Table[Any]]] = {table.noun: table for table in (NETWORKS, SECRETS, CONFIGS)}
_MAX_REQUEST_BYTES: Final = 2 * MAX_STAGED_BYTES


class StackPlanner:
    """Computes one plan for the current caller. It changes nothing, and reveals nothing about hidden stacks."""

    def __init__(self, store: ApiStore, locator: PathLocator, request: PlanRequest, now_s: float) -> None:
        self._store, self._locator, self._request, self._stack = store, locator, request, request.stack
        self._writes = TrialWrites(store.overlay(), request.stack, now_s)
        self._view = self._writes.view
        self._before = {service.name: service for service in stack_services(self._view, request.stack)}
        self._findings: list[Finding] = []
        self._requested: dict[str, ServiceSpec] = {}  # the valid specs, in the order of the deploy
        self._admitted: dict[str, ServiceSpec] = {}  # the specs to submit, where they differ from the deployed ones
        self._written: dict[str, list[str]] = {}  # the warnings of each service's write
        self._directories: set[str] = set()  # the bind mount sources that are on the nodes' own disks
        self._empty_directories: frozenset[str] = frozenset()

    async def plan(self) -> DryRunResult:
        """Return the plan.

        Raises:
            SwarmError: PERMISSION_DENIED without the deployer role on the stack; another code if it exceeds a limit.
        """
        request, caller = self._request, current_caller()
        if not caller.may(Role.DEPLOYER, self._stack):
            raise caller.denied(f"deploy stack {self._stack}", Role.DEPLOYER, self._stack)
        await self._validate()
        specs = await self._locate_paths()
        check_deploy_routes(unfiltered(self._store.view()), self._stack, specs)
        deployed = list(self._before.values())
        self._findings += await asyncio.to_thread(find_renames, request, specs, deployed, self._empty_directories)
        if not self._has_errors:  # the writes would report a rename again, or only as a port conflict
            await self._write_stack(specs)
        if self._has_errors:
            return DryRunResult(caller.user, tuple(self._findings))
        notes = await self._review_sharing()
        services = await self._describe()
        return DryRunResult(caller.user, tuple(self._findings), () if self._has_errors else notes, services)

    @property
    def _has_errors(self) -> bool:
        return any(finding.severity <= Severity.ERROR for finding in self._findings)

    def _report(self, severity: Severity, name: str, problems: Iterable[Problem], noun: str = "service") -> None:
        self._findings += (Finding(severity, name, problem.message, problem.path, noun) for problem in problems)

    async def _validate(self) -> None:
        request = self._request
        names = {desired.spec.name for desired in request.services}
        check_deploy_size(self._stack, len(request.services), len(msgpack.encode(request.services)))
        check_deploy_names(self._stack, list(names), [spec.name for spec in (*request.secrets, *request.configs)])
        others = [network.name for network in request.networks] + [external.name for external in request.external]
        check_deploy_names(self._stack, list(request.image_volumes), others)
        valid: dict[str, DesiredService] = {}
        spellings = {name.casefold(): name for name in self._before}
        for desired in request.services:
            if (spec := desired.spec).labels.get(STACK_LABEL) != self._stack or is_helper(spec.name):
                raise invalid(f"service {spec.name} has a reserved name, or lacks {STACK_LABEL}={self._stack}")
            if (other := spellings.setdefault(spec.name.casefold(), spec.name)) != spec.name:
                message = f"its name differs from {other} only in case: choose another name"
                self._report(Severity.ERROR, spec.name, [Problem("", message)])
            elif problems := validate_service(spec):
                self._report(Severity.ERROR, spec.name, problems)
            else:
                valid[spec.name] = desired
            await asyncio.sleep(0)
        services = [
            StackService(name, desired.spec, tuple(other for other in desired.after if other in valid))
            for name, desired in valid.items()
        ]
        ordered = await asyncio.to_thread(deploy_order, services, self._before)
        self._requested = {service.short: service.spec for service in ordered}

    async def _locate_paths(self) -> list[ServiceSpec]:
        """Return the specs with the labels that place their tasks where their bind mounts' sources are."""
        specs = self._requested.values()
        written = {path for spec in specs for path in written_directories(spec.task)}
        binds = {path for spec in specs if not spec.mode.kind.is_global for path in literal_paths(spec)}
        locations = await self._locator.locate(self._stack, sorted(binds | written))
        self._directories = set(filter(locations.is_local, binds))
        self._empty_directories = locations.without_files(written)
        nodes, relative, labeled = list(self._view.all(NODES)), self._request.relative_paths, []
        for spec in specs:
            sources = {*literal_paths(spec), *written_directories(spec.task)}
            labels = placement_labels(spec, sources, nodes, locations, relative, is_new=spec.name not in self._before)
            labeled.append(replace(spec, labels=spec.labels | labels))
            try:
                await self._locator.check_sizes(spec)
            except SwarmError as error:
                self._report(Severity.ERROR, spec.name, [Problem("backup", error.message)])
            await asyncio.sleep(0)
        return labeled

    async def _write_stack(self, specs: Sequence[ServiceSpec]) -> None:
        request = self._request
        for table, objects in ((NETWORKS, request.networks), (SECRETS, request.secrets), (CONFIGS, request.configs)):
            for declared in objects:
                self._write_object(table, declared)
                await asyncio.sleep(0)
        missing = [external for external in request.external if self._is_missing(external)]
        has_objects = not (self._has_errors or missing)
        for external in missing:  # so that the writes can still show where the stack exceeds its quota
            self._writes.store_stand_in(_TABLES[external.noun], external.name)
        self._writes.store_images(request.unsent_images.intersection(spec.task.container.image for spec in specs))
        # A deploy removes a pruned service as soon as another needs its ports, its data or its quota.
        for name in sorted(self._before.keys() - self._requested.keys()) if request.prune else ():
            self._writes.remove_service(name)
            await asyncio.sleep(0)
        for number, spec in enumerate(specs, 1):
            self._write_service(spec, specs[number:], has_objects=has_objects)
            await asyncio.sleep(0)
        # An external object may exist but be hidden. So after a denial, report only those that belong to this stack.
        is_denied = any(finding.severity is Severity.DENIAL for finding in self._findings)
        for external in missing:
            if not is_denied or external.name.startswith(f"{self._stack}_"):
                self._report(Severity.ERROR, external.name, [_missing_problem(external, self._stack)], external.noun)

    def _is_missing(self, external: StackObject) -> bool:
        if external.noun not in _TABLES:
            raise invalid(f"only networks, secrets and configs can be external, not a {external.noun[:20]}")
        return not visible(self._view).find(_TABLES[external.noun], "name", external.name)

    def _write_object(self, table: Table[Any], spec: Any) -> None:
        is_own = any(stack_of(row) == self._stack for row in self._view.find(table, "name", spec.name))
        if table is not NETWORKS and is_own and not spec.data and spec.labels.get(STACK_LABEL) == self._stack:
            self._writes.store_object(table, spec)
            return
        if problems := validate_spec(table, spec):
            self._report(Severity.ERROR, spec.name, problems, table.noun)
            return
        review = review_spec(self._view, table, spec)
        self._report(Severity.DENIAL, spec.name, review.refusals, table.noun)
        self._report(Severity.ERROR, spec.name, review.conflicts, table.noun)
        if not (review.refusals or review.conflicts):
            self._writes.store_object(table, spec)

    def _write_service(self, spec: ServiceSpec, later: Sequence[ServiceSpec], *, has_objects: bool) -> None:
        """Check and write a service. Without `has_objects`, a refused write would only repeat an object's error."""
        name, service = spec.name, find_service(self._view, self._stack, spec.name)
        step = plan_service(spec, service, ())
        if step.spec is None or step.action not in (DeployAction.CREATE, DeployAction.UPDATE):
            return
        review = review_spec(self._view, SERVICES, step.spec, self._requested, self._empty_directories)
        self._admitted[name] = review.spec
        if service is not None and are_equivalent(review.spec, service.spec):
            return
        self._report(Severity.DENIAL, name, review.refusals)
        self._report(Severity.ERROR, name, review.conflicts)
        if review.refusals or review.conflicts:
            return
        names = [other.name for other in later if other.name in self._before] if _is_exposed(spec) else []
        try:
            self._written[name], violations = self._writes.store_service(review.spec, self._services(names))
        except SwarmError as error:
            severity = Severity.DENIAL if error.code is Code.PERMISSION_DENIED else Severity.ERROR
            self._report(severity, name, [Problem("", error.message)] if has_objects else ())
            return
        for violation in violations:
            self._report(Severity.DENIAL, violation.service, [violation.problem])

    def _services(self, names: Iterable[str]) -> list[Service]:
        return [service for name in names if (service := find_service(self._view, self._stack, name))]

    async def _review_sharing(self) -> tuple[str, ...]:
        """Check and label the services that share data, and return the plan's notes."""
        unchosen = self._before.keys() & {spec.name for spec in self._request.unchosen}
        declared = self._services((*self._requested, *sorted(unchosen)))
        sharing = await read_sharing(self._view, list(self._before.values()), declared, self._directories)
        review = await asyncio.to_thread(sharing.review)
        self._findings += review.findings
        notes = list(review.notes.values())
        for service in self._services(name for name in self._requested if name in self._written):
            spec, labels = self._admitted[service.name], review.labels.get(service.name, {})
            self._admitted[service.name] = replace(spec, labels=spec.labels | labels)
            self._writes.relabel(service, labels)
            view, requested = unfiltered(self._store.view()), self._requested[service.name]
            with_gathering = service.name not in review.notes
            notes += service_notes(view, requested, spec, self._before.get(service.name), with_gathering=with_gathering)
            await asyncio.sleep(0)
        return tuple(dict.fromkeys(notes))

    async def _describe(self) -> dict[str, PlannedService]:
        request, declared = self._request, self._request.image_volumes
        for service in self._services(declared):
            if can_keep_volumes(service.spec):  # add the paths that the first task's node will report
                paths = (*service.image_volumes, *unnamed_data_paths(service.spec.task, declared[service.name] or ()))
                self._writes.put(SERVICES, replace(service, image_volumes=tuple(dict.fromkeys(paths))))
        old, new = await self._behaviors(is_planned=False), await self._behaviors(is_planned=True)
        is_data_added = any(adds_data(service, declared[service.name]) for service in self._services(new.keys() - old))
        planned = {}
        for service in self._services(dict.fromkeys((*self._requested, *request.image_volumes))):
            name, spec = service.name, self._admitted.get(service.name)
            view, warnings = self._store.view(), []
            if spec and name in self._written and name in declared:
                warnings = [*self._written[name], *service_warnings(view, spec)]
            planned[name] = PlannedService(
                None if spec == self._requested.get(name) else spec,
                service.sent_directories,
                bool(mounts_of(service.with_volumes(service.spec).task).written),
                new.get(name),
                is_behavior_new=new.get(name) != old[name] if name in old else is_data_added,
                warnings=tuple(dict.fromkeys(warnings)),
                data_image=image_of_earlier_data(unfiltered(view), spec) if spec else "",
            )
            await asyncio.sleep(0)
        return planned

    async def _behaviors(self, *, is_planned: bool) -> dict[str, ServiceBehavior]:
        view = self._view if is_planned else self._store.overlay()
        describer, behaviors = StackDescriber(view, self._stack, self._directories, self._request.data_roots), {}
        for name, declared in self._request.image_volumes.items():
            if service := find_service(view, self._stack, name):
                behaviors[name] = describer.describe(service, declared)
                await asyncio.sleep(0)
        return behaviors


async def check_stack(store: ApiStore, locator: PathLocator, data: bytes, now_s: float) -> pb.CheckSpecResponse:
    """Return the response to a compressed `PlanRequest`."""
    try:
        request = unpack(zlib.decompressobj().decompress(data, _MAX_REQUEST_BYTES), PlanRequest)
    except (zlib.error, ValueError) as error:
        raise invalid(f"the stack is damaged, or exceeds {_MAX_REQUEST_BYTES >> 20} MiB: split it") from error
    result = await StackPlanner(store, locator, request, now_s).plan()
    response = pb.CheckSpecResponse(user=result.user, plan=pack(result))
    denials = (finding for finding in result.findings if finding.severity is Severity.DENIAL)
    for finding in islice(denials, MAX_REFUSALS):  # for the audit log
        response.refusals.add(path=finding.path, message=f"{finding.name}: {finding.message}")
    return response


def _is_exposed(spec: ServiceSpec) -> bool:
    return bool(spec.routes) or any(port.published for port in spec.endpoint.ports)


def _missing_problem(external: StackObject, stack: str) -> Problem:
    """Return the error for an external object that does not exist, with a command that the caller may run."""
    noun, name, argument = external.noun, external.name, "" if external.noun == NETWORKS.noun else " FILE"
    if current_caller().is_admin:
        fix = f"create it first with `swarmpy {noun} create {name}{argument}`"
    elif name.startswith(f"{stack}_"):
        fix = f"create it first with `swarmpy {noun} create --label {STACK_LABEL}={stack} {name}{argument}`"
    else:
        fix = f"an admin can create it with `swarmpy {noun} create {name}{argument}`, and grant `--allow {noun}={name}`"
    return Problem("external", f"{noun} {name} is declared as external but does not exist: {fix}")
