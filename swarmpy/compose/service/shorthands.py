"""Translation of `docker compose up` service keys to their Swarm equivalents.

`restart: always` becomes a restart policy, `mem_limit` a resource limit, and `container_name` a network alias.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.errors import invalid
from swarmpy.model.validate.names import check_alias

Keys = dict[str, YamlNode]

_DEPLOY_EQUIVALENTS: Final = {
    "scale": ("replicas",),
    "cpus": ("resources", "limits", "cpus"),
    "mem_limit": ("resources", "limits", "memory"),
    "pids_limit": ("resources", "limits", "pids"),
    "mem_reservation": ("resources", "reservations", "memory"),
}
"""Service-level keys and their equivalent paths under `deploy`."""

RESTART_CONDITIONS: Final = {"no": "none", "false": "none", "always": "any", "unless-stopped": "any"}
"""Maps `restart` values to restart policy conditions."""

_RESTART: Final = re.compile(r"no|false|always|unless-stopped|on-failure(?::(\d+))?")


def expand_shorthands(service: YamlNode, path: str, diagnostics: StackDiagnostics) -> YamlNode:
    """Return the service with shorthand keys such as `mem_limit` and `restart` rewritten as `deploy` keys."""
    keys = dict(service.mapping)
    for key, key_path in _DEPLOY_EQUIVALENTS.items():
        if (node := keys.pop(key, None)) is not None and node.value is not None:
            _set_deploy_key(keys, key_path, _with_original_path(node, f"{path}.{key}"), diagnostics)
    policy = diagnostics.read(keys, "restart", path, _restart_policy, idle=True)
    if policy is not None and "restart_policy" not in _mapping(keys.get("deploy")):
        _set_deploy_key(keys, ("restart_policy",), _with_original_path(policy, f"{path}.restart"), diagnostics)
        mode = _mapping(keys.get("deploy")).get("mode")
        is_job = mode is not None and str(mode.value).endswith("-job")
        if policy.mapping["condition"].value == "none" and not is_job:
            message = "disables restarts of exited tasks; Docker ignores this key and restarts a stack's tasks"
            diagnostics.warn_swarm_users(keys["restart"], f"{path}.restart", message)
    return YamlNode(keys, service.location)


def container_name_alias(keys: Keys, path: str, diagnostics: StackDiagnostics) -> tuple[str, ...]:
    """Return `container_name` as an additional network alias, if it is set and valid."""
    name = diagnostics.read(keys, "container_name", path, values.text)
    if name is None:
        return ()
    if any(check_alias("", name)):
        diagnostics.warn(
            keys["container_name"], f"{path}.container_name", f'is ignored: "{name}" is not a valid hostname'
        )
        return ()
    return (name,)


def _mapping(node: YamlNode | None) -> Keys:
    return node.value if node is not None and isinstance(node.value, dict) else {}


def _with_original_path(node: YamlNode, path: str) -> YamlNode:
    """Record a moved node's original key path, so that errors name the key that the user wrote."""
    return replace(node, location=replace(node.location, path=path))


def _set_deploy_key(keys: Keys, key_path: tuple[str, ...], value: YamlNode, diagnostics: StackDiagnostics) -> None:
    """Set a value under `deploy`, recording an error if a different value is already there."""
    at = keys
    for name in ("deploy", *key_path[:-1]):
        at[name] = YamlNode(dict(_mapping(at.get(name))), at[name].location if name in at else value.location)
        at = _mapping(at[name])
    present = at.setdefault(key_path[-1], value)
    if present.to_python() != value.to_python():
        diagnostics.error(value, "", f"conflicts with deploy.{'.'.join(key_path)}: remove one of them")


def _restart_policy(node: YamlNode) -> YamlNode | None:
    word = values.text(node)
    if not word:
        return None
    match = _RESTART.fullmatch(word)
    if match is None:
        raise invalid(f'"{word}" is not one of no, always, unless-stopped and on-failure[:NUMBER]')
    policy = {"condition": YamlNode(RESTART_CONDITIONS.get(word, "on-failure"), node.location)}
    if match[1]:
        policy["max_attempts"] = YamlNode(int(match[1]), node.location)
    return YamlNode(policy, node.location)
