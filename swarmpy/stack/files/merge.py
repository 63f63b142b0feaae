"""Merging of Compose documents, where later files override earlier ones. No I/O.

Mappings merge by key, scalars are replaced, and lists are appended without duplicates. Short syntax is expanded first.
The tables in this module list the exceptions by key path, with `*` for a user-defined name. `!override` replaces a
whole value and `!reset` removes it.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import reduce
from typing import Any, Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.endpoints import Transport, addresses_meet
from swarmpy.model.spec import PortSpec
from swarmpy.notation.ports import parse_publish, protocol_word
from swarmpy.stack.files.tree import RESET, Node, kind

Key = Callable[[Any], Any]

_NAMED: Final = frozenset(
    {
        *("services", "networks", "volumes", "secrets", "configs"),
        *("services.*.environment", "services.*.ulimits"),
    }
)
"""Paths of mappings whose keys are user-defined names."""

_REPLACED: Final = frozenset(
    {
        "services.*.command",
        "services.*.entrypoint",
        "services.*.environment.*",
        "services.*.healthcheck.test",
        "services.*.ulimits.*",
        "services.*.x-swarmpy.readiness.test",
    }
)

_PORT_OPTIONS: Final = ("mode", "name", "proxy-protocol")


def merge(*documents: Node) -> Node:
    """Merge one or more documents. Later ones take priority."""
    return _without_resets(reduce(lambda base, other: _merge(base, other, "", ""), documents))


def merge_below(path: str, base: Node, other: Node) -> Node:
    """Merge `other` over `base`, both at `path` (`*` for a name). Tags are kept for later merges."""
    return _merge(base, other, path, path)


def _merge(base: Node, other: Node, key: str, path: str) -> Node:
    """Merge `other` over `base`. `key` names the value in errors, and `path` selects the merge rule."""
    if base.value is None or other.tag or path in _REPLACED:
        return other
    if other.value is None:
        return base
    if spell_out := _LONG.get(path):
        base, other = spell_out(base), spell_out(other)
    match base.value, other.value:
        case dict(), dict():
            if path == "services.*.logging" and _is_other_driver(base.value, other.value):
                return other
            merged = dict(base.value)
            for name, node in other.value.items():
                below = f"{path}.{'*' if path in _NAMED else name}".lstrip(".")
                merged[name] = _merge(merged[name], node, name, below) if name in merged else node
            return Node(merged, other.place)
        case list(), list():
            earlier = _without_republished(base.value, other.value) if path == "services.*.ports" else base.value
            return Node(_append(earlier, other.value, _IDENTITY.get(path, repr)), other.place)
        case dict() | list(), _:
            raise _mismatch(base, other, key)
        case _, dict() | list():
            raise _mismatch(base, other, key)
    return other


def _mismatch(base: Node, other: Node, key: str) -> SwarmError:
    was, now = kind(base.value), kind(other.value)
    return invalid(f'{other.place}: "{key}" is {now} here and {was} in {base.place}: they cannot be merged')


def _is_other_driver(base: Mapping[str, Node], other: Mapping[str, Node]) -> bool:
    """Return whether the two `logging` sections name different drivers, whose options must not be merged."""
    return "driver" in base and "driver" in other and base["driver"].value != other["driver"].value


def _without_resets(node: Node) -> Node:
    match node.value:
        case dict():
            kept = {name: _without_resets(child) for name, child in node.value.items() if child.tag != RESET}
            return Node(kept, node.place)
        case list():
            return Node([_without_resets(item) for item in node.value], node.place)
    return node


def as_pairs(node: Node) -> Node:
    """Convert `[a=1, b]` to `{a: 1, b: null}`."""
    if not isinstance(node.value, list):
        return node
    entries = {}
    for item in node.value:
        if not isinstance(item.value, str):
            return node
        name, equals, value = item.value.partition("=")
        entries[name] = Node(value if equals else None, item.place)
    return Node(entries, node.place)


def _dependencies(node: Node) -> Node:
    """Convert `[a]` to `{a: {condition: service_started}}`."""
    if not isinstance(node.value, list):
        return node
    started = {"condition": Node("service_started", node.place)}
    return Node({str(item.value): Node(started, item.place) for item in node.value}, node.place)


def _hosts(node: Node) -> Node:
    """Convert `{a: 10.0.0.5}` to `[a:10.0.0.5]`."""
    if not isinstance(node.value, dict):
        return node
    lines = [
        Node(f"{name}:{address.value}", address.place)
        for name, child in node.value.items()
        for address in as_list(child).items
    ]
    return Node(lines, node.place)


def as_list(node: Node) -> Node:
    """Wrap a node in a list, unless it already is one."""
    return node if isinstance(node.value, list) else Node([node], node.place)


def _build(node: Node) -> Node:
    """Convert the short `build` syntax `a` to `{context: a}`."""
    return Node({"context": node}, node.place) if isinstance(node.value, str) else node


_LONG: Final[Mapping[str, Callable[[Node], Node]]] = {
    **dict.fromkeys(("secrets.*.labels", "configs.*.labels"), as_pairs),
    **dict.fromkeys(("networks.*.labels", "volumes.*.labels", "services.*.deploy.labels"), as_pairs),
    **dict.fromkeys(("services.*.build.args", "services.*.build.labels"), as_pairs),
    **{f"services.*.{key}": as_pairs for key in ("environment", "labels", "networks", "sysctls")},
    **{f"services.*.{key}": as_list for key in ("dns", "dns_opt", "dns_search", "env_file", "tmpfs")},
    "services.*.build": _build,
    "services.*.depends_on": _dependencies,
    "services.*.extra_hosts": _hosts,
}


def _append(base: list[Node], other: list[Node], identity: Key) -> list[Node]:
    items = {identity(node.plain()): node for node in base}
    items.update({identity(node.plain()): node for node in other})
    return list(items.values())


def _port(value: Any) -> Any:
    """Return the merge key of a port entry. A later entry with the same key replaces it."""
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


def _without_republished(earlier: list[Node], later: list[Node]) -> list[Node]:
    """Return the earlier ports without those that a later item publishes again; a range is split if needed."""
    same = {_port(item.plain()) for item in later}
    taken: dict[tuple[int, Transport], set[str]] = {}
    for port in (port for item in later for port in _published(item)):
        taken.setdefault((port.published, port.transport), set()).add(port.address)
    found = []
    for item in earlier:
        ports = () if _port(item.plain()) in same else _published(item)
        kept = [
            port
            for port in ports
            if not any(addresses_meet(port.address, one) for one in taken.get((port.published, port.transport), ()))
        ]
        found += [item] if len(kept) == len(ports) else [_single_port(item, port) for port in kept]
    return found


def _published(item: Node) -> tuple[PortSpec, ...]:
    """Return the fixed published ports of a `ports` entry. Invalid entries are reported after the merge."""
    value = item.plain()
    if isinstance(value, Mapping):
        value = "{host_ip}:{published}:{target}/{protocol}".format_map(defaultdict(str, {"protocol": "tcp", **value}))
    try:
        return tuple(port for port in parse_publish(str(value).removeprefix(":")) if port.published)
    except SwarmError:
        return ()


def _single_port(item: Node, port: PortSpec) -> Node:
    """Return one port of a range, with the options of the range."""
    if isinstance(item.value, dict):
        numbers = {"published": Node(port.published, item.place), "target": Node(port.target, item.place)}
        return Node({**item.value, **numbers}, item.place)
    text = f"{port.address}:{port.published}:{port.target}/{protocol_word(port)}".removeprefix(":")
    options = [part for part in str(item.value).split(",") if part.partition("=")[0] in _PORT_OPTIONS]
    return Node(",".join((text, *options)), item.place)


def _target(value: Any) -> Any:
    """Return the container path of a volume or device entry."""
    if isinstance(value, Mapping):
        return posixpath.normpath(str(value.get("target") or value.get("source")))
    source, *rest = str(value).split(":")
    return posixpath.normpath(next((part for part in rest if part.startswith(("/", "$"))), source))


def _source(value: Any) -> Any:
    return value.get("source") if isinstance(value, Mapping) else value


def _each(value: Any) -> Any:
    """Return a unique merge key, so that a repeated `env_file` is kept and its last position wins."""
    return object()


_IDENTITY: Final[Mapping[str, Key]] = {
    "services.*.configs": _source,
    "services.*.devices": _target,
    "services.*.env_file": _each,
    "services.*.expose": str,
    "services.*.ports": _port,
    "services.*.secrets": _source,
    "services.*.tmpfs": lambda value: str(value).partition(":")[0],
    "services.*.volumes": _target,
}
"""Merge key functions for list items, by path. An item replaces an earlier one with the same key."""
