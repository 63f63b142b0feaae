"""The check that the images of a stack exist, in their registries or on a node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.compose.refusals import locate
from swarmpy.deploy.node_images import may_be_on_a_node
from swarmpy.errors import Code, Problem, SwarmError
from swarmpy.registry.errors import DENIED_CODES
from swarmpy.registry.names import without_digest

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.model.workload.service import Service

MAX_LOOKUPS: Final = 8
"""The number of registry lookups that run at a time."""


async def find_missing_images(
    client: Client,
    desired: ConvertedStack,
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
    *,
    is_plan: bool,
) -> list[StackDiagnostic]:
    """Look up the images, and return an error for each new one that no node could get.

    If a lookup fails for another reason, the deploy only warns later, since the nodes may reach a registry that this
    machine cannot. A plan does not check registry logins, since it cannot know whether the deploy will send them.
    """
    deployed = {service.name: service.spec for service in existing}
    in_use = {without_digest(spec.task.container.image) for spec in deployed.values()}
    buildable = {short for image in desired.images for short in image.services}
    users: dict[str, list[int]] = {}
    for number, service in enumerate(desired.services):
        users.setdefault(service.spec.task.container.image, []).append(number)
    limit, found = asyncio.Semaphore(MAX_LOOKUPS), list["StackDiagnostic"]()

    async def check(image: str) -> None:
        services = [desired.services[number] for number in users[image]]
        async with limit:
            error = await resolver.look_up(services[0].spec, deployed.get(services[0].spec.name))
            for unchecked in () if is_plan else services:
                if refusal := await resolver.check_login(unchecked.spec, deployed.get(unchecked.spec.name)):
                    found.extend(locate(unchecked, [Problem("task.container.image", refusal)]))
        has_build = any(service.short in buildable for service in services)
        if error is None or image in in_use or not await is_missing(client, image, error, has_build=has_build):
            return
        fix = "add --build to build it" if has_build else "if the nodes can get it, add `--resolve-image never`"
        message = error.message if error.code is Code.INVALID_ARGUMENT else f"{error.message}; {fix}"
        problem = Problem("task.container.image", message)
        found.extend(diagnostic for service in services for diagnostic in locate(service, [problem]))

    await asyncio.gather(*map(check, users))
    return found


async def is_missing(client: Client, image: str, error: SwarmError, *, has_build: bool) -> bool:
    """Return whether a failed lookup means that the tasks cannot start.

    Docker Hub responds with "access denied" for a repository that does not exist. So a denial counts as missing for a
    name without an owner, which cannot be private, and for an image that the file builds.
    """
    if error.code is Code.NOT_FOUND or (error.code in DENIED_CODES and has_build):
        return not await may_be_on_a_node(client, image, if_forbidden=False)
    if error.code in DENIED_CODES and "/" not in image:
        return not await may_be_on_a_node(client, image, if_forbidden=True)
    return error.code is Code.INVALID_ARGUMENT
