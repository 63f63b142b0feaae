"""The output of `stack config`: a self-contained Compose document that deploys the same from anywhere."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from swarmpy.compose.files.interpolate import escape_dollars
from swarmpy.compose.files.load import PROJECT_NAME_VARIABLE
from swarmpy.compose.files.tree import YamlNode, map_text
from swarmpy.compose.order import StackService
from swarmpy.compose.service.secret_variables import written_references
from swarmpy.compose.unquoted_scalars import quote_numbers
from swarmpy.model.spec.secret_variables import REFERENCE_PREFIX, secret_variables
from swarmpy.model.spec.service_spec import ContainerSpec

TypedKeys = Mapping[str, "TypedKeys"]

PROJECT_NAME_PLACEHOLDER: Final = "unknown-project-7q"
"""Stands for an unset `COMPOSE_PROJECT_NAME` while the files are checked, since `stack config` has no stack's name."""
_WILDCARD: Final = "*"
_ROLLOUT: Final[TypedKeys] = {"parallelism": {}, "max_failure_ratio": {}}
_TYPED: Final[TypedKeys] = {
    "services": {
        _WILDCARD: {
            **{key: {} for key in ("init", "privileged", "read_only", "stdin_open", "tty")},
            "healthcheck": {"disable": {}, "retries": {}},
            "ports": {_WILDCARD: {"target": {}, "published": {}}},
            "ulimits": {_WILDCARD: {"soft": {}, "hard": {}}},
            "volumes": {_WILDCARD: {"read_only": {}, "volume": {"nocopy": {}}}},
            "deploy": {
                "replicas": {},
                "update_config": _ROLLOUT,
                "rollback_config": _ROLLOUT,
                "restart_policy": {"max_attempts": {}},
                "placement": {"max_replicas_per_node": {}},
            },
        },
    },
    "networks": {_WILDCARD: {"external": {}, "internal": {}, "attachable": {}}},
    **{key: {_WILDCARD: {"external": {}}} for key in ("volumes", "secrets", "configs")},
}
"""Keys with numeric or boolean values. Interpolation makes them strings, which the Docker CLI rejects."""


def resolved_config(document: YamlNode, services: Iterable[StackService]) -> YamlNode:
    """Return the merged document for `stack config`, with env files inlined into `environment`.

    Args:
        services: the services converted from the document.
    """
    known = {service.short: service.spec.task.container for service in services}
    document = map_text(quote_numbers(document), lambda text, _: escape_dollars(text))
    if (kept := document.mapping.get("services")) is not None:
        keys = {name: _with_environment(node, known[name]) for name, node in kept.mapping.items()}
        document = replace(document, value={**document.mapping, "services": replace(kept, value=keys)})
    return map_text(
        _without_placeholder_keys(_with_types(document, _TYPED)), lambda text, _: with_project_variable(text)
    )


def with_project_variable(text: str) -> str:
    """Replace the placeholder for the project's name with the variable, which the deploy then expands."""
    return text.replace(PROJECT_NAME_PLACEHOLDER, f"${{{PROJECT_NAME_VARIABLE}}}")


def _without_placeholder_keys(node: YamlNode) -> YamlNode:
    """Write labels and variables as `KEY=value` items if a key has the project's name, since keys are not expanded."""
    if not isinstance(node.value, dict):
        return node
    if not any(PROJECT_NAME_PLACEHOLDER in key for key in node.value):
        return replace(node, value={key: _without_placeholder_keys(child) for key, child in node.value.items()})
    pairs = (
        key if child.value is None else f"{key}={child.written or child.value}" for key, child in node.value.items()
    )
    return replace(node, value=[YamlNode(pair, node.location) for pair in pairs])


def _with_environment(service: YamlNode, container: ContainerSpec) -> YamlNode:
    if not {"environment", "env_file"} & service.mapping.keys():
        return service
    location = service.location
    pairs = (entry.partition("=") for entry in container.env)
    env = {name: escape_dollars(value) if equals else None for name, equals, value in pairs}
    written = written_references(service.mapping)
    env |= {name: f"{REFERENCE_PREFIX}{written[name]}" for name in secret_variables(container) if name in written}
    found = YamlNode({name: YamlNode(value, location) for name, value in env.items()}, location)
    keys = {
        "environment" if key == "env_file" else key: found if key in ("environment", "env_file") else node
        for key, node in service.mapping.items()
    }
    return replace(service, value=keys)


def _with_types(node: YamlNode, keys: TypedKeys) -> YamlNode:
    match node.value:
        case dict() as children:
            typed = {name: keys.get(name, keys.get(_WILDCARD)) for name in children}
            found = {
                name: _with_types(child, subkeys)
                for name, child in children.items()
                if (subkeys := typed[name]) is not None
            }
            return replace(node, value={**children, **found})
        case list() as items if _WILDCARD in keys:
            return replace(node, value=[_with_types(item, keys[_WILDCARD]) for item in items])
        case "true" | "false" as word:
            return replace(node, value=word == "true")
        case str() as text if re.fullmatch(r"-?(?:0|[1-9]\d{0,30})", text, re.ASCII):
            return replace(node, value=int(text))
        case str() as text if re.fullmatch(r"\d*\.\d+", text, re.ASCII):
            return replace(node, value=float(text))
    return node
