"""Merging of Compose documents, where later files override earlier ones. No I/O.

Mappings merge by key, scalars are replaced, and lists are appended without duplicates. Short syntax is expanded first.
The tables in this module list the exceptions by key path, with `*` for a user-defined name. `!override` replaces a
whole value and `!reset` removes it. A port or a route that replaces an earlier one keeps that one's restrictions.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial, reduce
from typing import Any, Final

from swarmpy.compose.files.restrictions import PORT_RESTRICTIONS, ROUTE_RESTRICTIONS, inherit_restrictions
from swarmpy.compose.files.tree import RESET, YamlNode, describe_type
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.networking.endpoints import Transport, addresses_conflict
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.parsing.ports import parse_publish, protocol_name

MergeKey = Callable[[Any], Any]

_NAMED_PATHS: Final = frozenset(
    {
        *("services", "networks", "volumes", "secrets", "configs"),
        *("services.*.environment", "services.*.ulimits"),
    }
)
"""Paths of mappings whose keys are user-defined names."""

_REPLACED_PATHS: Final = frozenset(
    {
        "secrets.*.x-command",
        "services.*.command",
        "services.*.entrypoint",
        "services.*.environment.*",
        "services.*.healthcheck.test",
        "services.*.ulimits.*",
        "services.*.x-pre_deploy.command",
        "services.*.x-swarmpy.before_update.command",
        "services.*.x-swarmpy.readiness.test",
        "services.*.x-swarmpy.primary.test",
    }
)

_RESTRICTIONS: Final = {"services.*.ports": PORT_RESTRICTIONS, "services.*.x-swarmpy.routes": ROUTE_RESTRICTIONS}
_PORT_OPTIONS: Final = ("mode", "name", "proxy-protocol", "allow")


def merge(*documents: YamlNode) -> YamlNode:
    """Merge one or more documents. Later ones take priority."""
    return _without_resets(reduce(lambda base, other: _merge(base, other, "", ""), documents))


def merge_at(path: str, base: YamlNode, other: YamlNode) -> YamlNode:
    """Merge `other` over `base`. Both are at the key path `path`, in which `*` stands for a user-defined name.

    `!override` and `!reset` tags are kept for later merges.
    """
    return _merge(base, other, path, path)


def _merge(base: YamlNode, other: YamlNode, key: str, path: str) -> YamlNode:
    """Merge `other` over `base`. `key` names the value in errors, and `path` selects the merge rule."""
    if base.value is None or other.tag or path in _REPLACED_PATHS:
        return other
    if other.value is None:
        return base
    if expand := _LONG_SYNTAX.get(path):
        base, other = expand(base), expand(other)
    match base.value, other.value:
        case dict(), dict():
            if path == "services.*.logging" and _is_other_driver(base.value, other.value):
                return other
            merged = dict(base.value)
            for name, node in other.value.items():
                child_path = f"{path}.{'*' if path in _NAMED_PATHS else name}".lstrip(".")
                merged[name] = _merge(merged[name], node, name, child_path) if name in merged else node
            return YamlNode(merged, other.location)
        case list(), list():
            earlier, later = base.value, other.value
            if path == "services.*.ports":
                later = list(_with_earlier_sources(earlier, later))
                earlier = _without_republished(earlier, later)
            return YamlNode(_append(earlier, later, path), other.location)
        case dict() | list(), _:
            raise _type_mismatch_error(base, other, key)
        case _, dict() | list():
            raise _type_mismatch_error(base, other, key)
    return other


def _type_mismatch_error(base: YamlNode, other: YamlNode, key: str) -> SwarmError:
    was, now = describe_type(base.value), describe_type(other.value)
    return invalid(f'{other.location}: "{key}" is {now} here and {was} in {base.location}: they cannot be merged')


def _is_other_driver(base: Mapping[str, YamlNode], other: Mapping[str, YamlNode]) -> bool:
    """Return whether the two `logging` sections name different drivers, whose options must not be merged."""
    return "driver" in base and "driver" in other and base["driver"].value != other["driver"].value


def _without_resets(node: YamlNode) -> YamlNode:
    match node.value:
        case dict():
            kept = {name: _without_resets(child) for name, child in node.value.items() if child.tag != RESET}
            return YamlNode(kept, node.location)
        case list():
            return YamlNode([_without_resets(item) for item in node.value], node.location)
    return node


def as_pairs(node: YamlNode) -> YamlNode:
    """Convert `[a=1, b]` to `{a: 1, b: null}`."""
    if not isinstance(node.value, list):
        return node
    entries = {}
    for item in node.value:
        if not isinstance(item.value, str):
            return node
        name, equals, value = item.value.partition("=")
        entries[name] = YamlNode(value if equals else None, item.location, is_interpolated=item.is_interpolated)
    return YamlNode(entries, node.location)


def _expand_depends_on(node: YamlNode) -> YamlNode:
    """Convert `[a]` to `{a: {condition: service_started}}`."""
    if not isinstance(node.value, list):
        return node
    started = {"condition": YamlNode("service_started", node.location)}
    return YamlNode({str(item.value): YamlNode(started, item.location) for item in node.value}, node.location)


def _expand_hosts(node: YamlNode) -> YamlNode:
    """Convert `{a: 10.0.0.5}` to `[a:10.0.0.5]`."""
    if not isinstance(node.value, dict):
        return node
    lines = [
        YamlNode(f"{name}:{address.value}", address.location)
        for name, child in node.value.items()
        for address in as_list(child).items
    ]
    return YamlNode(lines, node.location)


def as_list(node: YamlNode) -> YamlNode:
    """Wrap a node in a list, unless it already is one."""
    return node if isinstance(node.value, list) else YamlNode([node], node.location)


def _expand_build(node: YamlNode) -> YamlNode:
    """Convert the short `build` syntax `a` to `{context: a}`."""
    return YamlNode({"context": node}, node.location) if isinstance(node.value, str) else node


_LONG_SYNTAX: Final[Mapping[str, Callable[[YamlNode], YamlNode]]] = {
    **dict.fromkeys(("secrets.*.labels", "configs.*.labels"), as_pairs),
    **dict.fromkeys(("networks.*.labels", "volumes.*.labels", "services.*.deploy.labels"), as_pairs),
    **{f"services.*.build.{key}": as_pairs for key in ("additional_contexts", "args", "labels", "ssh")},
    "services.*.build.extra_hosts": _expand_hosts,
    **{f"services.*.{key}": as_pairs for key in ("environment", "labels", "networks", "sysctls")},
    **{f"services.*.{key}": as_list for key in ("dns", "dns_opt", "dns_search", "env_file", "tmpfs")},
    "services.*.build": _expand_build,
    "services.*.depends_on": _expand_depends_on,
    "services.*.extra_hosts": _expand_hosts,
}


def _append(base: list[YamlNode], other: list[YamlNode], path: str) -> list[YamlNode]:
    identity, restrictions = _MERGE_KEYS.get(path, repr), _RESTRICTIONS.get(path)
    items: dict[Any, YamlNode] = {}
    for node in (*base, *other):
        key = identity(node.to_python())
        items[key] = inherit_restrictions(node, items[key], restrictions) if restrictions and key in items else node
    return list(items.values())


def _port_key(value: Any) -> Any:
    """Return the merge key of a port entry. A later entry replaces an earlier entry with the same key."""
    if isinstance(value, Mapping):
        published = value.get("published")
        where = (str(value.get("host_ip") or ""), str(published or value.get("target")))
        return (*where, str(value.get("protocol", "tcp")), bool(published))
    try:
        ports = parse_publish(str(value))
    except SwarmError:
        return repr(value)
    first, last = ports[0], ports[-1]
    at = (first.published, last.published) if first.published else (first.target, last.target)
    span = str(at[0]) if at[0] == at[1] else f"{at[0]}-{at[1]}"
    return (first.address, span, first.transport.name.lower(), bool(first.published))


def _without_republished(earlier: list[YamlNode], later: list[YamlNode]) -> list[YamlNode]:
    """Return the earlier ports without those that a later item publishes again; a range is split if needed."""
    same, find_items = {_port_key(item.to_python()) for item in later}, _port_index(later)
    found = []
    for item in earlier:
        ports = () if _port_key(item.to_python()) in same else _published(item)
        kept = [port for port in ports if not find_items(port)]
        found += [item] if len(kept) == len(ports) else [_single_port(item, port) for port in kept]
    return found


def _with_earlier_sources(earlier: list[YamlNode], later: list[YamlNode]) -> Iterator[YamlNode]:
    """Yield the later ports, with the `allow` lists of those that they publish again; a range is split if needed."""
    same, find_items = {_port_key(item.to_python()) for item in earlier}, _port_index(earlier)
    inherit = partial(inherit_restrictions, keys=PORT_RESTRICTIONS)
    for item in later:
        ports = () if _port_key(item.to_python()) in same else _published(item)  # `_append` handles equal keys
        singles = {port: _single_port(item, port) for port in ports}
        restricted = [reduce(inherit, find_items(port), single) for port, single in singles.items()]
        yield from [item] if restricted == list(singles.values()) else restricted


def _port_index(items: list[YamlNode]) -> Callable[[PortSpec], list[YamlNode]]:
    """Return a function that finds the items which publish the same port as its argument."""
    taken: defaultdict[tuple[int, Transport], dict[str, YamlNode]] = defaultdict(dict)
    for item in items:
        for port in _published(item):
            taken[port.published, port.transport][port.address] = item
    return lambda port: [
        item
        for address, item in taken[port.published, port.transport].items()
        if addresses_conflict(port.address, address)
    ]


def _published(item: YamlNode) -> tuple[PortSpec, ...]:
    """Return the ports of a `ports` entry that have an explicit published port number.

    An invalid entry has no ports here. Its error is reported after the files have been merged.
    """
    value = item.to_python()
    if isinstance(value, Mapping):
        value = "{host_ip}:{published}:{target}/{protocol}".format_map(defaultdict(str, {"protocol": "tcp", **value}))
    try:
        return tuple(port for port in parse_publish(str(value).removeprefix(":")) if port.published)
    except SwarmError:
        return ()


def _single_port(item: YamlNode, port: PortSpec) -> YamlNode:
    """Return one port of a range, with the options of the range."""
    if isinstance(item.value, dict):
        numbers = {"published": YamlNode(port.published, item.location), "target": YamlNode(port.target, item.location)}
        return YamlNode({**item.value, **numbers}, item.location)
    text = f"{port.address}:{port.published}:{port.target}/{protocol_name(port)}".removeprefix(":")
    options = [part for part in str(item.value).split(",") if part.partition("=")[0] in _PORT_OPTIONS]
    return YamlNode(",".join((text, *options)), item.location)


def _target_key(value: Any) -> Any:
    """Return the container path of a volume or device entry."""
    if isinstance(value, Mapping):
        return posixpath.normpath(str(value.get("target") or value.get("source")))
    source, *rest = str(value).split(":")
    return posixpath.normpath(next((part for part in rest if part.startswith(("/", "$"))), source))


def _source_key(value: Any) -> Any:
    return value.get("source") if isinstance(value, Mapping) else value


def _route_key(value: Any) -> Any:
    """Return a route's host and path, in either syntax."""
    if isinstance(value, Mapping):
        return f"{value.get('host')}{value.get('path', '')}".removesuffix("/")
    return str(value).partition(":")[0].removesuffix("/")


def _unique_key(value: Any) -> Any:
    """Return a unique merge key, so that a repeated `env_file` is kept and its last position wins."""
    return object()


_MERGE_KEYS: Final[Mapping[str, MergeKey]] = {
    "services.*.build.secrets": _source_key,
    "services.*.configs": _source_key,
    "services.*.devices": _target_key,
    "services.*.env_file": _unique_key,
    "services.*.expose": str,
    "services.*.ports": _port_key,
    "services.*.secrets": _source_key,
    "services.*.tmpfs": lambda value: str(value).partition(":")[0],
    "services.*.volumes": _target_key,
    "services.*.x-swarmpy.routes": _route_key,
}
"""Merge key functions for list items, by path. An item replaces an earlier one with the same key."""
