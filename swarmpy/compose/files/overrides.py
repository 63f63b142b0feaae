"""Merging of `-c base.yaml -c override.yaml` in the cases where `docker stack deploy` and Compose disagree.

`merge` implements Compose's rules. This module applies Docker's two differences, which affect the data a service sees:
a redeclared volume, network, secret or config is replaced as a whole, and an empty value does not replace an earlier
one. Whenever the results differ there is a warning, which an explicit `!override` or `!reset` tag avoids.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.merge import as_pairs, merge, merge_at
from swarmpy.compose.files.tree import OVERRIDE, YamlNode
from swarmpy.compose.warning_format import join_words
from swarmpy.errors import SwarmError

_DECLARATIONS: Final = ("volumes", "networks", "secrets", "configs")
_KEPT_IF_EMPTY: Final = ("image", "command", "entrypoint", "user", "working_dir", "hostname", "stop_signal")
_KEPT_WARNING: Final = (
    "is empty, so the earlier file's value is kept, as in `docker stack deploy`: add !override to replace it"
)


@dataclass
class MergedStackFiles:
    """The merged document and its warnings.

    `compose_volumes` holds each replaced volume declaration as Compose would have merged it.
    """

    document: YamlNode
    remarks: list[StackDiagnostic] = field(default_factory=list)
    compose_volumes: dict[str, YamlNode] = field(default_factory=dict)


def merge_files(
    documents: Sequence[YamlNode], variables: Mapping[str, str], shell: Mapping[str, str]
) -> MergedStackFiles:
    """Merge the documents of a deploy, in order.

    Args:
        variables: supplies environment variables that are listed without a value.
        shell: the variables from the caller's environment. Unlike the others, they also fill in empty values.
    """

    def is_filled(name: str, node: YamlNode) -> bool:
        return bool((variables if node.value is None else shell).get(name))

    merged = MergedStackFiles(merge(documents[0]))
    for document in documents[1:]:
        keys = dict(document.mapping)
        for kind in _DECLARATIONS:
            if later := _children(keys.get(kind)):
                keys[kind] = replace(keys[kind], value=_mark_overrides(merged, kind, later))
        if later := _children(keys.get("services")):
            earlier = _children(merged.document.mapping.get("services"))
            services = {
                name: _without_empty(earlier.get(name), service, f"services.{name}", is_filled, merged.remarks)
                for name, service in later.items()
            }
            keys["services"] = replace(keys["services"], value=services)
        merged.document = merge(merged.document, replace(document, value=keys))
    return merged


def _children(node: YamlNode | None) -> dict[str, YamlNode]:
    """Return a mapping node's entries, or nothing if the node is tagged or not a mapping."""
    return node.value if node is not None and isinstance(node.value, dict) and not node.tag else {}


def _mark_overrides(merged: MergedStackFiles, kind: str, later: Mapping[str, YamlNode]) -> dict[str, YamlNode]:
    """Return `later` with `!override` on each declaration, such as a volume, that an earlier file also has.

    The tag makes the later declaration replace the earlier one as a whole. Warn about the keys that are lost this way.
    """
    earlier = _children(merged.document.mapping.get(kind))
    by_key = merged.compose_volumes if kind == "volumes" else {}
    found = dict(later)
    for name in later.keys() & earlier.keys():
        node = later[name]
        before = by_key.pop(name, earlier[name])
        if _has_tags(node):
            continue  # `!override` or `!reset` shows that the declaration was written for Compose's rules
        found[name] = replace(node, tag=OVERRIDE)
        if (combined := _merge_by_key(kind, before, node)) is None:
            continue
        if dropped := list(_dropped_keys(combined, node)):
            by_key[name] = replace(combined, location=node.location)
            message = (
                f"replaces the declaration at {earlier[name].location}, as in `docker stack deploy`; Compose would keep"
                f" {join_words(dropped)}: repeat here what should stay, or add !override"
            )
            merged.remarks.append(StackDiagnostic(node.location, f"{kind}.{name}", message, is_remark=True))
    return found


def _merge_by_key(kind: str, earlier: YamlNode, later: YamlNode) -> YamlNode | None:
    """Merge two declarations by key, as Compose does.

    Return None if Compose would reject the pair. The files then have only one meaning, so no warning is needed.
    """
    try:
        return merge_at(f"{kind}.*", earlier, later)
    except SwarmError:
        return None


def _has_tags(node: YamlNode) -> bool:
    return bool(node.tag) or any(map(_has_tags, _children(node).values()))


def _dropped_keys(combined: YamlNode, later: YamlNode) -> Iterator[str]:
    """Yield the keys that would be lost or changed if `later` were used instead of the merged mapping `combined`."""
    own = _children(later)
    for key, node in _children(combined).items():
        if node.value is not None and (key not in own or as_pairs(own[key]).to_python() != as_pairs(node).to_python()):
            yield f"{key}: {node.value}" if key == "name" else key


def _without_empty(
    earlier: YamlNode | None,
    later: YamlNode,
    path: str,
    is_filled: Callable[[str, YamlNode], bool],
    warnings: list[StackDiagnostic],
) -> YamlNode:
    """Return an override service without the empty values that would replace values from earlier files."""
    before, keys = _children(earlier), dict(_children(later))
    if not before or not keys:
        return later
    blank = [key for key in _KEPT_IF_EMPTY if key in keys and _would_clear(before.get(key), keys[key])]
    warnings += [
        StackDiagnostic(keys.pop(key).location, f"{path}.{key}", _KEPT_WARNING, is_remark=True) for key in blank
    ]
    if "environment" in before and "environment" in keys and not keys["environment"].tag:
        known, environment = _children(as_pairs(before["environment"])), as_pairs(keys["environment"])
        entries = dict(_children(environment))
        for name in [name for name, node in entries.items() if _would_clear(known.get(name), node)]:
            if not is_filled(name, entries[name]):
                warnings.append(
                    StackDiagnostic(
                        entries.pop(name).location, f"{path}.environment.{name}", _KEPT_WARNING, is_remark=True
                    )
                )
                keys["environment"] = replace(environment, value=entries)
    return replace(later, value=keys)


def _would_clear(earlier: YamlNode | None, later: YamlNode) -> bool:
    empty: tuple[object, ...] = (None, "", [])
    return earlier is not None and earlier.value not in empty and later.value in empty and not later.tag
