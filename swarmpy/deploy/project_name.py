"""The choice of what an unset `${COMPOSE_PROJECT_NAME}` expands to: the stack's name, or an empty string.

Releases before 0.8.0 expanded it to an empty string, and a stack that was deployed that way must not change by itself.
So the files are converted both ways, and the swarm shows which way it has. Values that both ways share, or that the
swarm has in neither form, prove nothing. That keeps the choice stable while the user edits the files.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import msgspec

from swarmpy.compose.files.load import PROJECT_NAME_VARIABLE
from swarmpy.deploy.listener import DeployListener
from swarmpy.deploy.project import convert_project
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import Code, SwarmError
from swarmpy.model.deploys.adoption import SurveyQuery
from swarmpy.model.storage.mount_records import mounts_of

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.files.load import LoadedStack
    from swarmpy.model.spec.service_spec import ServiceSpec

_Value = tuple[str, str, object]
"""A service's name, the path of a field in its spec, and one value there."""


async def choose_project_name(listener: DeployListener, client: Client, loaded: LoadedStack, name: str) -> LoadedStack:
    """Return `loaded`, or its form with an empty project name if only that form matches what the swarm has."""
    if (unnamed := loaded.without_project_name) is None:
        return loaded
    with_name, without_name = await _convert(loaded, name), await _convert(unnamed, name)
    if with_name is None or without_name is None:
        return loaded
    kept = await _find_evidence(client, name, without_name, with_name)
    if not kept or await _find_evidence(client, name, with_name, without_name):
        return loaded
    listener.warn(
        f"Note: {PROJECT_NAME_VARIABLE} stays empty, because the stack's name would change {kept}. To change it, set "
        f"{PROJECT_NAME_VARIABLE}={name}"
    )
    return unnamed


async def _convert(loaded: LoadedStack, name: str) -> ConvertedStack | None:
    """Convert the files without reporting anything, and return None if they are invalid."""
    try:
        return await convert_project(DeployListener(), loaded.variables, loaded, name, strict=False)
    except SwarmError as error:
        if error.code is not Code.INVALID_ARGUMENT:
            raise
        return None


async def _find_evidence(client: Client, name: str, stack: ConvertedStack, other: ConvertedStack) -> str:
    """Name an object that the swarm has as in `stack`, and not as in `other`; empty if there is none."""
    own = _values(service.spec for service in stack.services) - _values(service.spec for service in other.services)
    deployed = _values(service.spec for service in await list_stack_services(client, name))
    if services := {service for service, _, _ in own & deployed}:
        return f"service {min(services)}"
    networks = {network.name for network in stack.networks} - {network.name for network in other.networks}
    if networks and (networks := networks & {network.name for network in await client.networks.list()}):
        return f"network {min(networks)}"
    if volumes := _volumes(stack) - _volumes(other):
        survey = await client.adoptions.survey(SurveyQuery(name, volumes=dict.fromkeys(sorted(volumes), ())))
        if volumes := volumes & survey.in_use:
            return f"volume {min(volumes)}"
    return await _find_data(client, stack, other)


async def _find_data(client: Client, stack: ConvertedStack, other: ConvertedStack) -> str:
    """Name a secret or config whose stored content is that of `stack`, and not that of `other`."""
    texts = {(item.kind.noun, item.name): item.text for item in other.data}
    differing = [item for item in stack.data if texts.get((item.kind.noun, item.name), item.text) != item.text]
    for item in differing:
        api = getattr(client, item.kind.key)
        row = next((row for row in await api.list() if row.name == item.name), None)
        if row is not None and await api.find_payload(row, item.text.encode()):
            return f"{item.kind.noun} {item.name}"
    return ""


def _volumes(stack: ConvertedStack) -> set[str]:
    return {volume for service in stack.services for volume in mounts_of(service.spec.task).volumes}


def _values(specs: Iterable[ServiceSpec]) -> set[_Value]:
    return {(spec.name, *leaf) for spec in specs for leaf in _leaves(msgspec.to_builtins(spec), "")}


def _leaves(value: Any, path: str) -> Iterator[tuple[str, object]]:
    """Yield each scalar with its path. A path omits the positions in lists, which an edit may shift."""
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _leaves(child, f"{path}.{key}")
    elif isinstance(value, list | tuple):
        for child in value:
            yield from _leaves(child, path)
    else:
        yield path, value
