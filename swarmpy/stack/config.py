"""The output of `stack config`: a self-contained Compose document that deploys the same from anywhere."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from swarmpy.stack.files.interpolate import literal
from swarmpy.stack.files.tree import Node, map_text
from swarmpy.stack.numbers import with_text_for_numbers
from swarmpy.stack.order import StackService

Typed = Mapping[str, "Typed"]

_EACH: Final = "*"
_ROLLOUT: Final[Typed] = {"parallelism": {}, "max_failure_ratio": {}}
_TYPED: Final[Typed] = {
    "services": {
        _EACH: {
            **{key: {} for key in ("init", "privileged", "read_only", "stdin_open", "tty")},
            "healthcheck": {"disable": {}, "retries": {}},
            "ports": {_EACH: {"target": {}, "published": {}}},
            "ulimits": {_EACH: {"soft": {}, "hard": {}}},
            "volumes": {_EACH: {"read_only": {}, "volume": {"nocopy": {}}}},
            "deploy": {
                "replicas": {},
                "update_config": _ROLLOUT,
                "rollback_config": _ROLLOUT,
                "restart_policy": {"max_attempts": {}},
                "placement": {"max_replicas_per_node": {}},
            },
        },
    },
    "networks": {_EACH: {"external": {}, "internal": {}, "attachable": {}}},
    **{key: {_EACH: {"external": {}}} for key in ("volumes", "secrets", "configs")},
}
"""Keys with numeric or boolean values. Interpolation makes them strings, which the Docker CLI rejects."""


def shown(document: Node, services: Iterable[StackService]) -> Node:
    """Return the merged document for `stack config`, with env files inlined into `environment`.

    Args:
        services: the services converted from the document.
    """
    known = {service.short: service.spec.task.container.env for service in services}
    kept = document.mapping["services"]
    keys = {name: _with_environment(node, known[name]) for name, node in kept.mapping.items()}
    document = replace(document, value={**document.mapping, "services": replace(kept, value=keys)})
    return _with_types(map_text(with_text_for_numbers(document), lambda text, _: literal(text)), _TYPED)


def _with_environment(service: Node, env: Iterable[str]) -> Node:
    if not {"environment", "env_file"} & service.mapping.keys():
        return service
    place = service.place
    pairs = (one.partition("=") for one in env)
    found = Node({name: Node(value if equals else None, place) for name, equals, value in pairs}, place)
    keys = {
        "environment" if key == "env_file" else key: found if key in ("environment", "env_file") else node
        for key, node in service.mapping.items()
    }
    return replace(service, value=keys)


def _with_types(node: Node, keys: Typed) -> Node:
    match node.value:
        case dict() as children:
            typed = {name: keys.get(name, keys.get(_EACH)) for name in children}
            found = {
                name: _with_types(child, below)
                for name, child in children.items()
                if (below := typed[name]) is not None
            }
            return replace(node, value={**children, **found})
        case list() as items if _EACH in keys:
            return replace(node, value=[_with_types(item, keys[_EACH]) for item in items])
        case "true" | "false" as word:
            return replace(node, value=word == "true")
        case str() as text if re.fullmatch(r"-?(?:0|[1-9]\d{0,30})", text, re.ASCII):
            return replace(node, value=int(text))
        case str() as text if re.fullmatch(r"\d*\.\d+", text, re.ASCII):
            return replace(node, value=float(text))
    return node
