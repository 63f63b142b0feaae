"""The first phase of a deploy: everything that can be known before a build, and before the first change."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.cli.stack.adoption.guards import check_first_use
from swarmpy.cli.stack.adoption.kept import apply_adoption, fetch_adoption
from swarmpy.cli.stack.bind_mounts import resolve_bind_mounts
from swarmpy.cli.stack.discovery import check_discovery
from swarmpy.cli.stack.preparation import check_volumes
from swarmpy.cli.stack.review import review_request
from swarmpy.cli.stack.shared_volumes import check_shared_volumes, with_labels
from swarmpy.cli.stack.state import list_stack_services
from swarmpy.model.verdict import check_regressions_can_be_allowed
from swarmpy.stack.compose_defaults import reject_essential_keys
from swarmpy.stack.diagnostics import StackDiagnostics
from swarmpy.stack.docker_addresses import stale_address_warnings
from swarmpy.stack.refusals import deploy_error
from swarmpy.stack.warning_format import format_warnings

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.cli.session import Session
    from swarmpy.cli.stack.admission import StackReview
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.service import Service
    from swarmpy.stack.order import StackService


async def check_stack(
    session: Session, client: Client, cluster: Cluster, request: DeployRequest, resolver: ServiceImageResolver
) -> DeployRequest:
    """Check a stack against the swarm, print the warnings, and return the request to go on with. Changes nothing.

    Each check adds its errors and warnings to `found`, so that one message lists them all by file and line.

    Raises:
        SwarmError: the stack cannot be deployed.
    """
    if request.allow_regressions:
        check_regressions_can_be_allowed(cluster.feature_level)
    name, found = request.name, StackDiagnostics()
    existing = await list_stack_services(client, name)
    adoption = None if request.take_over else await fetch_adoption(client, cluster, name)
    if adoption is not None:
        request = await apply_adoption(session, request, adoption, existing, resolver)
    request = await resolve_bind_mounts(session, client, cluster, request, existing, found)
    if not request.take_over:
        await check_first_use(client, cluster, request, existing, adoption)
    if cluster.spec.has_safe_defaults:
        reject_essential_keys(request.desired.services, {one.name for one in existing}, found)
    review = await review_request(session, client, cluster, request, existing, resolver)
    _raise_together(name, review, found)  # the remaining checks need specs that the managers accept
    await check_volumes(client, name, request.desired, existing)
    after = replace(review.stack, services=[*review.stack.services, *_left_out(request, existing)])
    group_labels = await check_shared_volumes(session, client, cluster, after.services, existing, found)
    notes = await check_discovery(client, with_labels(after, group_labels).services, existing, found)
    # An adoption skips this check, because its plan has already used the addresses that Docker really assigned.
    if not existing and not request.take_over:
        notes += stale_address_warnings(request.desired, {}, (), cluster.spec)
    for note in notes:
        session.warn(f"Note: {note}")
    if request.strict:
        found.make_strict()
    found.raise_if_any()
    for warning in format_warnings(found.warnings):
        session.warn(f"Warning: {warning}")
    return replace(request, desired=with_labels(request.desired, group_labels))


def _raise_together(name: str, review: StackReview, found: StackDiagnostics) -> None:
    """Raise a single error that lists the problems in `review` and in `found`, if there are any."""
    # Drop a refusal at a place that already has an error. Such a bind mount was not replaced by an upload, and needs no
    # permission once it is fixed.
    places = {one.place for one in found.errors}
    refusals = [one for one in review.refusals if one.place not in places]
    if refusals or review.errors:
        raise deploy_error(review.user, name, refusals, [*review.errors, *found.errors])
    found.raise_if_any()


def _left_out(request: DeployRequest, existing: Sequence[Service]) -> list[StackService]:
    """Return the deployed services that the user has not chosen, with the specs that they keep."""
    chosen = {one.short for one in request.desired.services}
    specs = {one.name: one.spec for one in existing}
    others = (one for one in request.whole if one.short not in chosen and one.spec.name in specs)
    return [replace(one, spec=specs[one.spec.name]) for one in others]
