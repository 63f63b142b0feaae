"""The first phase of a deploy: everything that can be known before a build, and before the first change."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.compose.blank_variables import refuse_filled_variables
from swarmpy.compose.compose_defaults import reject_essential_keys
from swarmpy.compose.diagnostics import StackDiagnostic, StackDiagnostics
from swarmpy.compose.docker_addresses import stale_address_warnings
from swarmpy.compose.fixed_addresses import reject_missing_addresses
from swarmpy.compose.placement import missing_nodes
from swarmpy.compose.protection import keep_protection
from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.compose.removals import find_removals, refuse_removals
from swarmpy.compose.warning_format import format_warnings, join_words
from swarmpy.deploy.adopt_compose.adopted_specs import apply_adoption
from swarmpy.deploy.adopt_compose.guards import check_first_use
from swarmpy.deploy.bind_mounts import resolve_bind_mounts
from swarmpy.deploy.discovery import check_discovery
from swarmpy.deploy.file_defaults import apply_file_defaults
from swarmpy.deploy.networks import networks_with_fixed_vips, refuse_new_protections
from swarmpy.deploy.preparation import check_volumes
from swarmpy.deploy.project_volumes import plan_project_volumes
from swarmpy.deploy.review import review_request
from swarmpy.deploy.state import list_stack_services
from swarmpy.model.deploys.stack_plan import Severity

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
    existing = await list_stack_services(client, name)
    await _require_nodes(client, request, existing)
    request = replace(request, desired=await apply_file_defaults(listener, client, cluster, request.desired, existing))
    adoption = None if request.take_over else await client.adoptions.get(name)
    if adoption is not None:
        request = await apply_adoption(listener, request, adoption, existing, resolver)
    volumes = await plan_project_volumes(client, request, existing, cluster.feature_level)
    request = await resolve_bind_mounts(listener, client, request, existing, found, volumes)
    if not request.take_over:
        await check_first_use(client, request, existing, adoption)
    deployed = {service.name for service in existing}
    networks = await networks_with_fixed_vips(client, cluster, request.desired)
    reject_essential_keys(request.desired.services, deployed, found)
    reject_missing_addresses(request.desired.services, deployed, networks, found)
    _mention_leftovers(listener, request, existing)
    review = await review_request(listener, client, request, existing, resolver)
    # Only the facts about data are kept. The plan after the build decides the specs and their labels.
    pairs = zip(request.desired.services, review.stack.services, strict=True)
    services = [
        replace(service, sent_directories=planned.sent_directories, data_image=planned.data_image)
        for service, planned in pairs
    ]
    request = replace(request, desired=replace(request.desired, services=services))
    errors = review.found[Severity.ERROR]
    errors += _check_misplaced_keys(request, existing)
    errors += refuse_filled_variables(request.desired.services, existing)
    errors += await refuse_new_protections(client, cluster, request.desired)
    for warning in format_warnings(review.found[Severity.WARNING]):  # `--strict` ignores these, which may be harmless
        listener.warn(f"Warning: {warning}")
    # The managers refuse such a switch too, but cannot name the declaration that has caused it.
    await check_volumes(client, name, request.desired, existing)
    _raise_together(name, review, found)  # the remaining checks need specs that the managers accept
    found.extend(review.found[Severity.STRICT_WARNING])
    notes = [*review.plan.notes, *volumes.notes]
    notes += await check_discovery(client, [*review.stack.services, *_left_out(request, existing)], existing, found)
    # An adoption skips this check, because its plan has already used the addresses that Docker really assigned.
    if not existing and not request.take_over:
        notes += stale_address_warnings(request.desired, {}, (), cluster.spec)
    if request.strict:
        found.make_strict()
    found.raise_if_any()
    for note in dict.fromkeys(notes):
        listener.warn(f"Note: {note}")
    for warning in (*volumes.warnings, *format_warnings(found.warnings)):
        listener.warn(f"Warning: {warning}")
    return request


async def _require_nodes(client: Client, request: DeployRequest, existing: Sequence[Service]) -> None:
    """Refuse a service that needs more nodes. Its advice is usually another file, so other problems can wait.

    A service that gains no replicas is never refused, so that deploys keep working while one of its nodes is lost.
    """
    replicas = {service.name: service.spec.mode.replicas for service in existing}
    growing = [s for s in request.desired.services if s.spec.mode.replicas > replicas.get(s.spec.name, 0)]
    if services := [service for service in growing if service.if_too_few_nodes]:
        nodes = await client.nodes.list()
        if errors := [error for service in services for error in locate(service, missing_nodes(service, nodes))]:
            raise deploy_error("", request.name, (), errors)


def _mention_leftovers(listener: MessageListener, request: DeployRequest, existing: Sequence[Service]) -> None:
    names = sorted({service.name for service in existing} - {service.spec.name for service in request.desired.services})
    if names and not (request.prune or request.whole):
        verb, pronoun = ("is", "it") if len(names) == 1 else ("are", "them")
        listener.warn(
            f"Note: {join_words(names)} {verb} not among the file's enabled services, and {verb} left running: add "
            f"--prune to remove {pronoun}"
        )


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
    refusals = [refusal for refusal in review.found[Severity.DENIAL] if refusal.location not in locations]
    if (errors := review.found[Severity.ERROR]) or refusals:
        raise deploy_error(review.plan.user, name, refusals, [*errors, *found.errors])
    found.raise_if_any()


def _left_out(request: DeployRequest, existing: Sequence[Service]) -> list[StackService]:
    """Return the deployed services that the user has not chosen, with the specs that they keep."""
    chosen = {service.short for service in request.desired.services}
    deployed = {service.name: service for service in existing}
    return [
        replace(service, spec=kept.spec)
        for service in request.whole
        if service.short not in chosen and (kept := deployed.get(service.spec.name))
    ]
