"""Renders the page of input limits from `limits.md.in` and the constants that enforce the limits.

In the template, `@{model.validate.sizes.MAX_SPEC_BYTES}` stands for that constant of the package `swarmpy`, and
`@{...NAME[key]}` for an entry of a table. The end of a constant's name selects its unit. A constant that has been
renamed or removed raises an error.
"""

from __future__ import annotations

import pkgutil
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from scripts.docs.markdown import page

_TEMPLATE: Final = Path(__file__).with_name("limits.md.in")
_PLACEHOLDER: Final = re.compile(r"@\{([\w.]+)(?:\[(\w+)\])?\}")
_SIZE_UNITS: Final = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "bytes": 1}
_TIME_UNITS: Final = {"years": 365 * 86400, "days": 86400, "hours": 3600, "minutes": 60, "seconds": 1}


def render() -> str:
    return page((_PLACEHOLDER.sub(_format_constant, _TEMPLATE.read_text().strip()),))


def _format_constant(placeholder: re.Match[str]) -> str:
    name, key = placeholder.groups()
    constant = pkgutil.resolve_name(f"swarmpy.{name}")
    value = constant[key] if key else constant
    if name.endswith("_BYTES"):
        return _in_largest_unit(value, _SIZE_UNITS)
    if name.endswith("_S") and not name.endswith("_PER_S"):
        return _in_largest_unit(value, _TIME_UNITS)
    return _format_number(value)


def _in_largest_unit(value: float, units: Mapping[str, int]) -> str:
    """Return a limit in the largest unit that divides it, since a rounded limit would be wrong."""
    for unit, size in units.items():
        if value % size == 0:
            return f"{_format_number(value / size)} {unit.removesuffix('s') if value == size else unit}"
    raise ValueError(f"{value} is not a whole number of {', '.join(units)}")


def _format_number(value: float) -> str:
    return f"{value:,}".removesuffix(".0")
