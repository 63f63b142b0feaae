"""The first phase of a deploy: everything that can be known before a build, and before the first change."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from msgspec import msgpack

from swarmpy.compose.blank_variables import refuse_filled_variables
from swarmpy.compose.compose_defaults import reject_essential_keys
from swarmpy.compose.diagnostics import StackDiagnostic, StackDiagnostics
from swarmpy.compose.docker_addresses import stale_address_warnings
from swarmpy.compose.plan import deploy_order
from swarmpy.compose.protection import keep_protection
from swarmpy.compose.refusals import deploy_error
from swarmpy.compose.removals import find_removals, refuse_removals
from swarmpy.compose.warning_format import format_warnings
from swarmpy.deploy.adopt_compose.adopted_specs import apply_adoption
from swarmpy.deploy.adopt_compose.guards import check_first_use
from swarmpy.deploy.bind_mounts import resolve_bind_mounts
from swarmpy.deploy.databases import without_second_writers
from swarmpy.deploy.directories import locate_directories
from swarmpy.deploy.discovery import check_discovery
from swarmpy.deploy.networks import refuse_new_protections
from swarmpy.deploy.preparation import check_volumes
from swarmpy.deploy.project_volumes import plan_project_volumes
from swarmpy.deploy.review import review_request
from swarmpy.deploy.sent_directories import find_refused_file_changes, with_mounted_specs
from swarmpy.deploy.shared_volumes import check_shared_volumes, with_labels
from swarmpy.deploy.state import list_stack_services
from swarmpy.model import features
from swarmpy.model.cluster.upgrade_path import has_upgrade_begun
from swarmpy.model.deploys.deploy_limits import check_deploy_names, check_deploy_size

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.admission import StackReview
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.workload.service import Service


async def check_stack(
    listener: MessageListener, client: Client, cluster: Cluster, request: DeployRequest, resolver: ServiceImageResolver
) -> DeployRequest:
    """Check a stack against the swarm, report the warnings, and return the request to go on with. Changes nothing.

    Each check adds its errors and warnings to `found`, so that one message lists them all by file and line.

    Raises:
        SwarmError: the stack cannot be deployed.
    """
    name, found = request.name, StackDiagnostics()
    check_deploy_size(name, len(request.desired.services))
    existing = await list_stack_services(client, name)
    adoption = None if request.take_over else await client.adoptions.get(name)
    if adoption is not None:
        request = await apply_adoption(listener, request, adoption, existing, resolver)
    volumes = await plan_project_volumes(client, request, existing, cluster.feature_level)
    request = await resolve_bind_mounts(listener, client, request, existing, found, volumes)
    request = await locate_directories(listener, client, request, existing)
    request = without_second_writers(listener, request)
    if not request.take_over:
        await check_first_use(client, request, existing, adoption)
    reject_essential_keys(request.desired.services, {service.name for service in existing}, found)
    review = await review_request(listener, client, request, existing, resolver)
    is_upgrading = cluster.feature_level < features.DATA_RULES and has_upgrade_begun(await client.nodes.list())
    review.errors += find_refused_file_changes(review.stack.services, existing, is_upgrading=is_upgrading)
    review.errors += _check_misplaced_keys(request, existing)
    review.errors += refuse_filled_variables(request.desired.services, existing)
    review.errors += await refuse_new_protections(client, cluster, request.desired)
    # The managers refuse such a switch too, but cannot name the declaration that has caused it.
    await check_volumes(client, name, request.desired, existing)
    _raise_together(name, review, found)  # the remaining checks need specs that the managers accept
    await _check_limits(client, request, review.stack.services, existing)
    after = replace(review.stack, services=[*review.stack.services, *_left_out(request, existing)])
    mounted = [replace(service, spec=service.mounted_spec) for service in after.services]
    group_labels = await check_shared_volumes(listener, client, request, mounted, with_mounted_specs(existing), found)
    notes = await check_discovery(client, with_labels(after, group_labels).services, existing, found)
    # An adoption skips this check, because its plan has already used the addresses that Docker really assigned.
    if not existing and not request.take_over:
        notes += stale_address_warnings(request.desired, {}, (), cluster.spec)
    for note in (*volumes.notes, *notes):
        listener.warn(f"Note: {note}")
    if request.strict:
        found.make_strict()
    found.raise_if_any()
    for warning in (*volumes.warnings, *format_warnings(found.warnings)):
        listener.warn(f"Warning: {warning}")
    return replace(request, desired=with_labels(request.desired, group_labels))


async def _check_limits(
    client: Client, request: DeployRequest, services: Sequence[StackService], existing: Sequence[Service]
) -> None:
    """Raise an error if the services exceed a limit together. The managers' dry run sees one service at a time."""
    deployed = {service.name: service for service in existing}
    check_deploy_names(request.name, [service.spec.name for service in services], [item.name for item in request.data])
    size_bytes = sum(len(msgpack.encode(service.spec)) for service in services)
    check_deploy_size(request.name, len(services), size_bytes)
    routes = {service.name: service.spec.routes for service in existing}
    has_new_routes = any(service.spec.routes not in ((), routes.get(service.spec.name)) for service in services)
    if has_new_routes:
        await client.services.check_routes(request.name, [service.spec for service in deploy_order(services, deployed)])


def _check_misplaced_keys(request: DeployRequest, existing: Sequence[Service]) -> list[StackDiagnostic]:
    if not request.misplaced_keys:
        return []
    desired = [service.spec for service in keep_protection(request.desired, existing)[0].services]
    removals = find_removals([service.spec for service in existing], desired, prune=request.prune)
    return list(refuse_removals(request.misplaced_keys, removals))


def _raise_together(name: str, review: StackReview, found: StackDiagnostics) -> None:
    """Raise a single error that lists the problems in `review` and in `found`, if there are any."""
    # Drop a permission error at a file location that already has another error. This happens for a bind mount that
    # could not be replaced by an upload. Once that is fixed, the mount needs no permission.
    locations = {error.location for error in found.errors}
    refusals = [refusal for refusal in review.refusals if refusal.location not in locations]
    if refusals or review.errors:
        raise deploy_error(review.user, name, refusals, [*review.errors, *found.errors])
    found.raise_if_any()


def _left_out(request: DeployRequest, existing: Sequence[Service]) -> list[StackService]:
    """Return the deployed services that the user has not chosen, with the specs that they keep."""
    chosen = {service.short for service in request.desired.services}
    deployed = {service.name: service for service in existing}
    return [
        replace(service, spec=kept.spec, sent_directories=kept.sent_directories)
        for service in request.whole
        if service.short not in chosen and (kept := deployed.get(service.spec.name))
    ]
