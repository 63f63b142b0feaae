"""Handling of unquoted numbers and dates in string-valued keys such as `environment`.

swarmpy keeps them as written, but the Docker CLI reformats them: `0755` becomes 493 and `1.10` becomes 1.1. Users who
switch between the two get a warning. Quoting the value works in both.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from decimal import Decimal
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.tree import YamlNode

_STRING_MAPPINGS: Final = {
    "services": ("environment", "labels", "sysctls", "deploy.labels", "logging.options"),
    "networks": ("labels", "driver_opts"),
    "volumes": ("labels", "driver_opts"),
    "secrets": ("labels",),
    "configs": ("labels",),
}
"""Mappings with string values, which users may write as unquoted numbers."""

_TIME: Final = re.compile(r"(\d{4})-(\d\d?)-(\d\d?)(?:[Tt ](\d\d?):(\d\d):(\d\d)Z?)?", re.ASCII)
_FLOAT: Final = re.compile(r"[-+]?(?:\.\d+|\d+(?:\.\d*)?)(?:[eE][-+]?\d+)?", re.ASCII)


def unquoted_number_warnings(document: YamlNode) -> Iterator[StackDiagnostic]:
    """Yield a warning for each unquoted number that the Docker CLI would reformat."""
    for path, mapping in _string_mappings(document):
        for name, node in mapping.mapping.items():
            text = docker_scalar_text(node.written)
            if text != node.written:
                message = f"is {node.written}, as written; Docker converts it to {text}: quote it to be unambiguous"
                yield StackDiagnostic(node.location, f"{path}.{name}", message, is_remark=True)


def quote_numbers(document: YamlNode) -> YamlNode:
    """Return the document with numbers in string-valued mappings turned into strings, so that they
    are dumped quoted.
    """
    mappings = {id(mapping) for _, mapping in _string_mappings(document)}

    def quoted(node: YamlNode) -> YamlNode:
        match node.value:
            case dict() if id(node) in mappings:
                return replace(
                    node, value={k: YamlNode(c.written or c.value, c.location) for k, c in node.value.items()}
                )
            case dict():
                return replace(node, value={name: quoted(child) for name, child in node.value.items()})
        return node

    return quoted(document)


def _string_mappings(document: YamlNode) -> Iterator[tuple[str, YamlNode]]:
    """Yield (key path, node) for each string-valued mapping in the document."""
    for kind, keys in _STRING_MAPPINGS.items():
        for name, member in _section_members(document, kind):
            for key in keys:
                node: YamlNode | None = member
                for step in key.split("."):
                    node = node.value.get(step) if node is not None and isinstance(node.value, dict) else None
                if node is not None and isinstance(node.value, dict):
                    yield f"{kind}.{name}.{key}", node


def docker_scalar_text(written: str) -> str:
    """Return the string that the Docker CLI would produce for an unquoted YAML scalar."""
    if not written:
        return written
    if (time := _TIME.fullmatch(written)) is not None:
        year, month, day, hour, minute, second = (int(part or 0) for part in time.groups())
        return f"{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} +0000 UTC"
    plain = written.replace("_", "")
    digits = plain.lstrip("+-")
    try:
        if re.fullmatch(r"0[0-7]+", digits):
            return str(int(plain, 8))
        if re.fullmatch(r"0[box]\w+|0|[1-9]\d*", digits, re.ASCII) and abs(number := int(plain, 0)) < 2**64:
            return str(number)
    except ValueError:
        return written
    if not _FLOAT.fullmatch(plain) or abs(value := float(plain)) == float("inf"):
        return written
    return _format_go_float(value)


def _format_go_float(value: float) -> str:
    """Format a float as Go does, with as few digits as possible.

    Nonzero magnitudes below 0.0001, and those of one million or more, are written in scientific notation.
    """
    number = Decimal(repr(value)).normalize()
    exponent = number.adjusted()
    if not number or -4 <= exponent < 6:
        return f"{number:f}"
    return f"{number.scaleb(-exponent):f}e{exponent:+03d}"


def _section_members(document: YamlNode, kind: str) -> list[tuple[str, YamlNode]]:
    found = document.value.get(kind) if isinstance(document.value, dict) else None
    return list(found.value.items()) if found is not None and isinstance(found.value, dict) else []
