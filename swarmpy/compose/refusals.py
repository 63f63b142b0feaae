"""The problems of a deploy, by file and line."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from swarmpy.compose.configs_secrets import StackConfigOrSecret
from swarmpy.compose.diagnostics import StackDiagnostic, format_diagnostics
from swarmpy.compose.diff.compose_keys import compose_key
from swarmpy.compose.files.limits import MAX_ERRORS
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.networks import StackNetwork, network_key
from swarmpy.compose.order import StackService
from swarmpy.errors import Code, Problem, SwarmError

Declaration: TypeAlias = StackService | StackNetwork | StackConfigOrSecret


def locate(origin: Declaration, problems: Iterable[Problem]) -> Iterator[StackDiagnostic]:
    """Yield a diagnostic for each problem in the spec made from `origin`, located at the field's Compose key."""
    for problem in problems:
        node = origin.node
        assert node is not None, "everything in a converted stack has its node"
        if isinstance(origin, StackService):
            path, key = f"services.{origin.short}", _service_key(origin, node, problem.path)
        elif isinstance(origin, StackNetwork):
            path, key = origin.path, "external" if origin.spec is None else network_key(problem.path)
        else:
            path, key = origin.path, problem.path
        yield StackDiagnostic(node_at(node, key).location, f"{path}.{key}".rstrip("."), f": {problem.message}")


def _service_key(service: StackService, node: YamlNode, field: str) -> str:
    if field.startswith("task.networks") and "networks" not in node.mapping:
        return "network_mode" if "network_mode" in node.mapping else ""
    return compose_key(field, service.spec, service.source_keys)


def deploy_error(
    user: str, stack: str, refusals: Sequence[StackDiagnostic], errors: Sequence[StackDiagnostic]
) -> SwarmError:
    """Return one error that lists all problems by file and line.

    Its code is PERMISSION_DENIED if `refusals`, the problems with the user's permissions, is not empty.
    """
    lines = list(format_diagnostics((*refusals, *errors)))
    if len(lines) > MAX_ERRORS:
        lines[MAX_ERRORS:] = [f"and {len(lines) - MAX_ERRORS} more"]
    heading = f"stack {stack} cannot be deployed"
    if refusals:
        heading = f"{user} may not deploy stack {stack} without more permissions from an admin"
    message = "\n  ".join((f"{heading}, so nothing was changed:", *lines))
    return SwarmError(Code.PERMISSION_DENIED if refusals else Code.FAILED_PRECONDITION, message)
