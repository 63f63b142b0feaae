"""The restrictions that a stack file's port or route states, lifts or inherits, in either syntax. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from swarmpy.compose.files.tree import RESET, YamlNode
from swarmpy.model.deploys.restrictions import RESTRICTIONS, option_name
from swarmpy.parsing.routes import quote_option, split_options

PORT_RESTRICTIONS: Final = {"allow": "x-allow"}
ROUTE_RESTRICTIONS: Final = {option_name(field): field.removesuffix("_s") for field in RESTRICTIONS} | {
    "auth-header": "auth_headers"
}
"""Each option of the short syntax, with its key in the long syntax."""
LIFTING_VALUES: Final = {"allow": "any", "basic-auth": "none", "forward-auth": "none"}
"""The values with which a route says that it has no such restriction. The others are lifted with `false`."""


def inherit_restrictions(item: YamlNode, earlier: YamlNode, keys: Mapping[str, str]) -> YamlNode:
    """Return a list item with each restriction of the item `earlier` that it does not mention itself."""
    own = given_restrictions(item, keys)
    kept = {name: texts for name, texts in given_restrictions(earlier, keys).items() if texts and name not in own}
    if not kept:
        return item
    if not isinstance(item.value, dict):
        options = (quote_option(f"{name}={text}") for name, texts in kept.items() for text in texts)
        return YamlNode(",".join((str(item.value), *options)), item.location)
    entries = dict(item.value)
    for name, texts in kept.items():
        nodes = [YamlNode(text, earlier.location) for text in texts]
        entries[keys[name]] = YamlNode(nodes, earlier.location) if len(nodes) > 1 else nodes[0]
    return replace(item, value=entries)


def without_lifted(route: YamlNode, secrets: Collection[str]) -> YamlNode:
    """Return a route without the options that have their `LIFTING_VALUES`. A secret's name does not lift a login."""
    given = given_restrictions(route, ROUTE_RESTRICTIONS)
    lifted = {name for name, value in LIFTING_VALUES.items() if given.get(name) == [value]}
    if LIFTING_VALUES["basic-auth"] in secrets:
        lifted.discard("basic-auth")
    if "forward-auth" in lifted:
        lifted.add("auth-header")
    if isinstance(route.value, dict):
        keys = {ROUTE_RESTRICTIONS[name] for name in lifted}
        return replace(route, value={key: node for key, node in route.value.items() if key not in keys})
    kept = (option for option in split_options(f",{route.value}") if option.partition("=")[0] not in lifted)
    return replace(route, value=",".join(map(quote_option, kept))) if lifted else route


def given_restrictions(item: YamlNode, keys: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the values of the restrictions that an item mentions. One that has `!reset` has no values."""
    if isinstance(item.value, dict):
        return {name: _texts(item.value[key]) for name, key in keys.items() if key in item.value}
    found: dict[str, list[str]] = {}
    for name, equals, text in (option.partition("=") for option in split_options(f",{item.value}")):
        if name in keys:
            found.setdefault(name, []).append(text if equals else "true")
    return found


def _texts(node: YamlNode) -> list[str]:
    """Return an option's values. An empty option stays empty, so that it is refused rather than dropped."""
    nodes = node.value if isinstance(node.value, list) else [node]
    texts = [item.written or ("" if item.value is None else str(item.value)) for item in nodes]
    return [] if node.tag == RESET else texts or [""]
