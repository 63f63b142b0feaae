"""Dry runs of writes, with which a client checks a whole stack before it changes anything."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import InvalidSpecError, Problem, invalid
from swarmpy.manager.access.admission import confine, describe, review
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import FilteredView
from swarmpy.manager.api.backup_checks import backup_warnings
from swarmpy.manager.api.conflicts import find_conflicts
from swarmpy.manager.api.route_limits import check_deploy_routes
from swarmpy.manager.policy.port_access import port_notes
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, SECRETS, SERVICES, VOLUME_TRANSFERS, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_moves import data_image, renamed_stack_notes, spec_warnings
from swarmpy.manager.volumes.replica_data import gathering_notes
from swarmpy.manager.volumes.single_writers import overlap_notes
from swarmpy.model.access.users import Role
from swarmpy.model.allowlist.exceptions import NeededException
from swarmpy.model.deploys.deploy_limits import check_deploy_size
from swarmpy.model.deploys.single_writers import with_one_writer
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.validate import validate_config_spec, validate_network_spec, validate_secret_spec, validate_service
from swarmpy.rpc.convert import fill, from_proto

MAX_REFUSALS: Final = 100

_SPECS: Final[Mapping[str, tuple[type[Any], Table[Any], Callable[[Any], list[Problem]]]]] = {
    "service": (ServiceSpec, SERVICES, validate_service),
    "network": (NetworkSpec, NETWORKS, validate_network_spec),
    "secret": (SecretSpec, SECRETS, validate_secret_spec),
    "config": (ConfigSpec, CONFIGS, validate_config_spec),
}


def dry_run(view: StoreView, request: pb.CheckSpecRequest) -> pb.CheckSpecResponse:
    """Return why the current caller could not store a spec: missing permissions or, if there are none, conflicts.

    An object of the same name that the caller cannot deploy counts as missing, so that nothing about it is revealed.
    `view` must include the rows that are hidden from the caller.

    Raises:
        SwarmError: INVALID_ARGUMENT; PERMISSION_DENIED without the deployer role on the spec's stack.
    """
    kind = request.WhichOneof("spec")
    if kind is None:
        raise invalid("there is no spec to check: send a service, network, secret or config spec")
    if kind == "routes":
        return _check_routes(view, request.routes)
    spec_type, table, validate = _SPECS[kind]
    spec, caller = from_proto(getattr(request, kind), spec_type), current_caller()
    if problems := validate(spec):
        raise InvalidSpecError(problems)
    stack = spec.labels.get(STACK_LABEL, "")
    if not caller.may(Role.DEPLOYER, stack):
        raise caller.denied(f"deploy {table.noun} {spec.name}", Role.DEPLOYER, stack)
    named = view.find(table, "name", spec.name)
    before = next((row for row in named if caller.may(Role.DEPLOYER, row.spec.labels.get(STACK_LABEL, ""))), None)
    response = pb.CheckSpecResponse(user=caller.user)
    needs: list[NeededException] = []
    if table is SERVICES:
        spec, needs = confine(view, caller, spec, before)
        notes, spec = overlap_notes(spec), with_one_writer(spec)
        fill(response.service, spec)
        if not needs:
            visible = view if caller.is_admin else FilteredView(view, caller)
            response.notes.extend([*notes, *gathering_notes(view, spec, None if before is None else before.spec)])
            response.notes.extend(port_notes(before, spec, has_file=bool(stack)))
            response.warnings.extend(spec_warnings(visible, spec, None if before is None else before.spec))
            response.notes.extend(
                renamed_stack_notes(visible, spec, view.all(VOLUME_TRANSFERS)) if before is None else ()
            )
            response.warnings.extend(backup_warnings(view, None if before is None else before.spec, spec))
        # `data_image` comes from volume records that a deployer may not read. That is safe: the field gives a deployer
        # only the digest of an image in the deployer's own stack.
        if not named:
            response.data_image = data_image(view, spec, "" if caller.is_admin else f"{stack}_")
    if not caller.is_admin:
        needs += review(view, caller, spec, before, is_new_data=table in (SECRETS, CONFIGS))
    for need in needs[:MAX_REFUSALS]:
        response.refusals.add(path=need.path, message=describe(need))
    # As in a real write, conflicts are checked only if the spec is allowed. The conflicts of a forbidden name or port
    # would reveal other stacks' objects.
    if not needs:
        conflicts = find_conflicts(view, table, spec, frozenset(request.replaced), frozenset(request.empty_directories))
        for problem in islice(conflicts, MAX_REFUSALS):
            response.conflicts.add(path=problem.path, message=problem.message)
    return response


def _check_routes(view: StoreView, request: pb.CheckSpecRequest.StackRoutes) -> pb.CheckSpecResponse:
    if not (caller := current_caller()).may(Role.DEPLOYER, request.stack):
        raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
    check_deploy_size(request.stack, len(request.services))
    check_deploy_routes(view, request.stack, (from_proto(spec, ServiceSpec) for spec in request.services))
    return pb.CheckSpecResponse(user=caller.user)
