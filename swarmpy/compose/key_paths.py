"""Lookup of a Compose key in a stack file, to report its line."""

from __future__ import annotations

import re
from typing import Final

from swarmpy.compose.files.limits import MAX_KEY_LENGTH
from swarmpy.compose.files.tree import YamlNode

_MAX_SEARCHED_ITEMS: Final = 200
"""Maximum list items to search for a name. Beyond that, an error points at the list's own line."""
_SEPARATOR: Final = re.compile(r"[.\[]")


def node_at(service: YamlNode, key: str) -> YamlNode:
    """Return the node at a dotted key path, or its deepest existing ancestor.

    Names in lists, such as `A` in `environment: [A=1]`, are found too.
    """
    node = service
    rest = key
    while rest:
        match node.value:
            case dict():
                prefixes = [rest[: end.start()] for end in _SEPARATOR.finditer(rest, 0, MAX_KEY_LENGTH + 1)]
                name = next((name for name in (rest, *reversed(prefixes)) if name in node.value), None)
                if name is None:
                    return node
                node, rest = node.value[name], rest[len(name) :].lstrip(".")
            case list() as items if not rest.startswith("["):
                return next(
                    (item for item in items[:_MAX_SEARCHED_ITEMS] if str(item.value).partition("=")[0] == rest), node
                )
            case list():
                number, _, remainder = rest.removeprefix("[").partition("]")
                if not number.isdecimal() or int(number) >= len(node.value):
                    return node
                node, rest = node.value[int(number)], remainder.lstrip(".")
            case _:
                return node
    return node
