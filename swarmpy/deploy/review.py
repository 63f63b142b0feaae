"""The review of a stack before its build: the managers' dry run, the images, the placement and the dependencies."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from swarmpy.compose.placement import impossible_constraints, unmet_placement
from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.compose.renames import check_renames
from swarmpy.compose.selection import check_dependencies
from swarmpy.compose.warning_format import format_warnings, join_words
from swarmpy.deploy.admission import StackReview, review_stack
from swarmpy.deploy.image_check import find_missing_images
from swarmpy.deploy.images import has_placeholder
from swarmpy.deploy.packing.platforms import check_runnable
from swarmpy.errors import Problem, SwarmError
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.workload.service import Service

LOOKUP_GRACE_S: Final = 2.0
"""How long to wait for image lookups if the deploy already has errors, so that missing images are reported too."""


async def review_request(
    listener: MessageListener,
    client: Client,
    request: DeployRequest,
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
) -> StackReview:
    """Return the problems of a deploy, and report its warnings.

    `--strict` does not turn these warnings into errors, because suitable nodes may still join.
    """
    expected = await request.images.expect(client, request.desired)
    _check_renames(listener, request, expected.services, existing)
    _mention_leftovers(listener, request, existing)
    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            is_plan = not request.images.upload
            lookups = group.create_task(find_missing_images(client, expected, existing, resolver, is_plan=is_plan))
            offline = resolver.without_lookups()
            review = await review_stack(
                listener,
                client,
                request.name,
                expected,
                request.data,
                existing,
                offline,
                prune=request.prune,
                empty_directories=request.empty_directories,
            )
            nodes = await client.nodes.list()
            found = [*_check_images(request, expected.services, nodes), *_check_placement(review, existing, nodes)]
            if request.whole:
                found += check_dependencies(expected.services, request.whole, {service.name for service in existing})
            review.errors += (diagnostic for diagnostic in found if not diagnostic.is_remark)
            if review.errors or review.refusals:
                await asyncio.wait([lookups], timeout=LOOKUP_GRACE_S)
                lookups.cancel()
    if not lookups.cancelled():
        review.errors += lookups.result()
    for warning in format_warnings(diagnostic for diagnostic in found if diagnostic.is_remark):
        listener.warn(f"Warning: {warning}")
    for note in () if review.errors or review.refusals else dict.fromkeys(review.notes):
        listener.warn(f"Note: {note}")
    return review


def _check_renames(
    listener: MessageListener,
    request: DeployRequest,
    chosen: Sequence[StackService],
    existing: Sequence[Service],
) -> None:
    """Raise an error for unsafe renames of services, and report the warnings about other renames.

    This runs before the managers' dry run, which would report the same rename again, or only as a port conflict.
    """
    declared, deployed = (
        [service.spec for service in request.whole or chosen],
        [service.effective_spec for service in existing],
    )
    empty = request.empty_directories
    found = list(check_renames(chosen, declared, deployed, prune=request.prune, empty_directories=empty))
    if errors := [diagnostic for diagnostic in found if not diagnostic.is_remark]:
        raise deploy_error("", request.name, (), errors)
    for warning in format_warnings(found):
        listener.warn(f"Warning: {warning}")


def _mention_leftovers(listener: MessageListener, request: DeployRequest, existing: Sequence[Service]) -> None:
    wanted = {service.spec.name for service in request.desired.services}
    if not (request.prune or request.whole) and (
        names := sorted(service.name for service in existing if service.name not in wanted)
    ):
        verb, pronoun = ("is", "it") if len(names) == 1 else ("are", "them")
        listener.warn(
            f"Note: {join_words(names)} {verb} not among the file's enabled services, and {verb} left running: add "
            f"--prune to remove {pronoun}"
        )


def _check_images(
    request: DeployRequest, services: Sequence[StackService], nodes: Sequence[Node]
) -> Iterator[StackDiagnostic]:
    """Yield an error for each service whose image will not be built, or only for platforms that its nodes lack."""
    builds = {short: image.build for image in request.desired.images for short in image.services}
    for service in filter(has_placeholder, services):
        problem = ""
        if not request.images.build:
            problem = f"no image has been built for {service.short}: add --build, or set `image`"
        elif platforms := builds[service.short].platforms:
            try:
                check_runnable(service.spec, platforms, nodes)
            except SwarmError as error:
                problem = error.message
        if problem:
            yield from locate(service, [Problem("build", problem)])


def _check_placement(
    review: StackReview, existing: Sequence[Service], nodes: Sequence[Node]
) -> Iterator[StackDiagnostic]:
    deployed = {service.name: service.spec.task.placement.constraints for service in existing}
    for service in review.stack.services:
        is_new = deployed.get(service.spec.name) != service.spec.task.placement.constraints
        if is_new and (problems := list(impossible_constraints(service.spec))):
            yield from locate(service, problems)
        elif problem := unmet_placement(service.spec, nodes):
            yield from (replace(diagnostic, is_remark=True) for diagnostic in locate(service, [problem]))
