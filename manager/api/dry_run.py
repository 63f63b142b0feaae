"""The dry run of writing one spec. `plan/planner.py` makes it for each object of a stack."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from itertools import islice
from typing import Any, Final, NamedTuple

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import InvalidSpecError, Problem, invalid
from swarmpy.manager.access.admission import confine, describe, review
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import FilteredView
from swarmpy.manager.api.backup_checks import backup_warnings
from swarmpy.manager.api.conflicts import find_conflicts
from swarmpy.manager.api.route_limits import check_deploy_routes
from swarmpy.manager.api.service_checks import preview_warnings
from swarmpy.manager.policy.port_access import port_notes
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, SECRETS, SERVICES, VOLUME_TRANSFERS, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_moves import data_image, renamed_stack_notes, spec_warnings
from swarmpy.manager.volumes.replica_data import gathering_notes
from swarmpy.manager.volumes.single_writers import overlap_notes
from swarmpy.model.access.users import Role
from swarmpy.model.allowlist.changes import is_scaling
from swarmpy.model.allowlist.exceptions import NeededException
from swarmpy.model.deploys.deploy_limits import check_deploy_size
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.changes.single_writers import with_one_writer
from swarmpy.model.validate import validate_config_spec, validate_network_spec, validate_secret_spec, validate_service
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import fill, from_proto

MAX_REFUSALS: Final = 100

_SPECS: Final[Mapping[str, tuple[type[Any], Table[Any]]]] = {
    "service": (ServiceSpec, SERVICES),
    "network": (NetworkSpec, NETWORKS),
    "secret": (SecretSpec, SECRETS),
    "config": (ConfigSpec, CONFIGS),
}
_VALIDATORS: Final[Mapping[Table[Any], Callable[[Any], list[Problem]]]] = {
    SERVICES: validate_service,
    NETWORKS: validate_network_spec,
    SECRETS: validate_secret_spec,
    CONFIGS: validate_config_spec,
}


class SpecReview(NamedTuple):
    """A spec as it would be stored in place of `before`, and the missing permissions or, without any, the conflicts."""

    spec: Any
    before: Any
    refusals: list[Problem]
    conflicts: list[Problem]


def review_spec(
    view: StoreView,
    table: Table[Any],
    spec: Any,
    replaced: Collection[str] = (),
    empty_directories: Collection[str] = (),
) -> SpecReview:
    """Return why the current caller could not store a valid spec. For the last two arguments, see `find_conflicts`.

    An object of the same name that the caller cannot deploy counts as missing, so that nothing about it is revealed.
    `view` must include the rows that are hidden from the caller.

    Raises:
        SwarmError: PERMISSION_DENIED without the deployer role on the spec's stack; for scaling, the operator role.
    """
    caller, stack = current_caller(), spec.labels.get(STACK_LABEL, "")
    named = view.find(table, "name", spec.name)
    role = Role.OPERATOR if table is SERVICES and any(is_scaling(row.spec, spec) for row in named) else Role.DEPLOYER
    if not caller.may(role, stack):  # the error is the same for both roles, so that it confirms no guess at a spec
        raise caller.denied(f"deploy {table.noun} {spec.name}", Role.DEPLOYER, stack)
    before = next((row for row in named if caller.may(role, row.spec.labels.get(STACK_LABEL, ""))), None)
    needs: list[NeededException] = []
    if table is SERVICES:
        spec, needs = confine(view, caller, spec, before)
        spec = with_one_writer(spec)
    if not caller.is_admin:
        needs += review(view, caller, spec, before, is_new_data=table in (SECRETS, CONFIGS))
    # As in a real write, conflicts are checked only if the spec is allowed. The conflicts of a forbidden name or port
    # would reveal other stacks' objects.
    conflicts = () if needs else find_conflicts(view, table, spec, replaced, empty_directories)
    refusals = [Problem(need.path, describe(need)) for need in needs[:MAX_REFUSALS]]
    return SpecReview(spec, before, refusals, list(islice(conflicts, MAX_REFUSALS)))


def validate_spec(table: Table[Any], spec: Any) -> list[Problem]:
    return _VALIDATORS[table](spec)


def service_notes(
    view: StoreView, requested: ServiceSpec, spec: ServiceSpec, before: Service | None, *, with_gathering: bool = True
) -> list[str]:
    """Return what the managers decide for a service's data and ports when they store `requested` as `spec`."""
    notes = overlap_notes(requested)
    notes += gathering_notes(view, spec, None if before is None else before.spec) if with_gathering else ()
    notes += port_notes(before, spec, has_file=STACK_LABEL in spec.labels)
    notes += renamed_stack_notes(_shown(view), spec, view.all(VOLUME_TRANSFERS)) if before is None else ()
    return notes


def dry_run(view: StoreView, request: pb.CheckSpecRequest) -> pb.CheckSpecResponse:
    """Check the one spec in a request; see `review_spec`. Raises INVALID_ARGUMENT if the spec is invalid."""
    kind = request.WhichOneof("spec")
    if kind is None:
        raise invalid("there is no spec to check: send a service, network, secret or config spec")
    if kind == "routes":
        return _check_routes(view, request.routes)
    (spec_type, table), caller = _SPECS[kind], current_caller()
    requested = from_proto(getattr(request, kind), spec_type)
    if problems := validate_spec(table, requested):
        raise InvalidSpecError(problems)
    replaced, empty_directories = frozenset(request.replaced), frozenset(request.empty_directories)
    spec, before, refusals, conflicts = review_spec(view, table, requested, replaced, empty_directories)
    response = pb.CheckSpecResponse(user=caller.user)
    for problem in refusals:
        response.refusals.add(path=problem.path, message=problem.message)
    for problem in conflicts:
        response.conflicts.add(path=problem.path, message=problem.message)
    if table is SERVICES:
        fill(response.service, spec)
        if not refusals:
            response.notes.extend(service_notes(view, requested, spec, before))
            old = None if before is None else before.spec
            warnings = (*spec_warnings(_shown(view), spec, old), *backup_warnings(view, old, spec))
            response.warnings.extend(dict.fromkeys((*warnings, *preview_warnings(_shown(view), spec))))
        response.data_image = image_of_earlier_data(view, spec)
    return response


def image_of_earlier_data(view: StoreView, spec: ServiceSpec) -> str:
    """Return the image that last ran on the data which a new service would mount; empty for an existing service.

    It comes from volume records that a deployer may not read. That is safe, since a deployer gets only the digest of an
    image in the deployer's own stack.
    """
    if view.find(SERVICES, "name", spec.name):
        return ""
    return data_image(view, spec, "" if current_caller().is_admin else f"{spec.labels.get(STACK_LABEL, '')}_")


def _shown(view: StoreView) -> StoreView:
    """Return the view with redacted rows too, so that no message confirms a guess about a value."""
    return view if (caller := current_caller()).is_admin else FilteredView(view, caller)


def _check_routes(view: StoreView, request: pb.CheckSpecRequest.StackRoutes) -> pb.CheckSpecResponse:
    if not (caller := current_caller()).may(Role.DEPLOYER, request.stack):
        raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
    check_deploy_size(request.stack, len(request.services))
    check_deploy_routes(view, request.stack, (from_proto(spec, ServiceSpec) for spec in request.services))
    return pb.CheckSpecResponse(user=caller.user)
