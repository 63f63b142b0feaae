"""The two plans of a deploy: before its build, with the client's own checks, and with the final images."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from swarmpy.compose.placement import impossible_constraints, unmet_placement
from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.compose.removals import refuse_omissions
from swarmpy.compose.selection import check_dependencies
from swarmpy.deploy.admission import StackReview, review_stack
from swarmpy.deploy.compose_defaults import apply_compose_defaults
from swarmpy.deploy.databases import check_data_directories
from swarmpy.deploy.image_check import find_missing_images
from swarmpy.deploy.images import has_placeholder
from swarmpy.deploy.packing.platforms import check_runnable
from swarmpy.deploy.preparation import keep_deployed_protection, resolve_images
from swarmpy.deploy.table import find_image_volumes
from swarmpy.errors import Problem, SwarmError
from swarmpy.model.deploys.stack_plan import Severity
from swarmpy.model.storage.image_volumes import unnamed_data_paths
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.cluster import Cluster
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
    """Return the managers' plan, with the problems that the client finds among its errors and warnings."""
    expected = await request.images.expect(client, request.desired)
    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            is_plan = not request.images.upload
            lookups = group.create_task(find_missing_images(client, expected, existing, resolver, is_plan=is_plan))
            services = await resolve_images(resolver.without_lookups(), expected.services, existing)
            review = await review_stack(listener, client, request, replace(expected, services=services), existing, {})
            nodes, errors = await client.nodes.list(), review.found[Severity.ERROR]
            found = [*_check_images(request, expected.services, nodes), *_check_placement(review, existing, nodes)]
            found += refuse_omissions(existing, expected.services, prune=request.prune)
            if request.whole:
                found += check_dependencies(expected.services, request.whole, {service.name for service in existing})
            for diagnostic in found:
                review.found[Severity.WARNING if diagnostic.is_remark else Severity.ERROR].append(diagnostic)
            if errors or review.found[Severity.DENIAL]:
                await asyncio.wait([lookups], timeout=LOOKUP_GRACE_S)
                lookups.cancel()
    if not lookups.cancelled():
        errors += lookups.result()
    return review


async def review_final(
    listener: MessageListener,
    client: Client,
    cluster: Cluster,
    request: DeployRequest,
    stack: ConvertedStack,
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
) -> StackReview:
    """Complete the specs of a stack that has its images, and return the plan that has the specs to submit.

    Raises:
        SwarmError: with the file and line of every problem.
    """
    completed = await apply_compose_defaults(cluster, resolver, stack, existing)
    if request.take_over is None:  # skipped for an adoption: the database already ran with these mounts
        await check_data_directories(resolver, request.name, completed.services, existing)
    await _check_volumes_from(listener, request.name, completed.services, resolver)
    completed = keep_deployed_protection(listener, completed, existing)
    image_volumes = {} if request.quiet else await find_image_volumes(resolver, completed.services, existing)
    review = await review_stack(listener, client, request, completed, existing, image_volumes)
    review.found[Severity.ERROR] += refuse_omissions(existing, completed.services, prune=request.prune)
    review.raise_errors(request.name)
    return review


async def _check_volumes_from(
    listener: MessageListener, stack: str, services: Sequence[StackService], resolver: ServiceImageResolver
) -> None:
    """Raise an error if a service would lack data that `volumes_from` shares under Compose: a volume without a name."""
    tasks, errors = {service.short: service.spec.task for service in services}, list["StackDiagnostic"]()
    for service in services:
        own = {normalize_path(mount.target) for mount in service.spec.task.container.mounts}
        for other in filter(tasks.__contains__, service.volumes_from):
            if (declared := await resolver.predict_volumes(tasks[other].container.image)) is None:
                listener.warn_once(f"Note: {service.short} gets the volumes that {other} lists, but none of its image")
            for path in sorted(set(unnamed_data_paths(tasks[other], declared or ())) - own):
                message = f"volumes_from cannot share the unnamed volume at {path}: mount a named one there in {other}"
                errors += locate(service, [Problem("", message)])
    if errors:
        raise deploy_error("", stack, (), errors)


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
