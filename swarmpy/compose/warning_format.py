"""Formatting of stack file warnings. Repeated warnings are merged into one that lists their lines."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostic

MAX_LISTED_LINES: Final = 5
"""Maximum number of additional lines to list in a merged warning."""
_MEMBER: Final = re.compile(r"^(services|networks|volumes|secrets|configs)\.[^.]+|\[\d+\]")


def format_warnings(warnings: Iterable[StackDiagnostic]) -> tuple[str, ...]:
    """Format warnings in source order, merging equivalent ones from the same file."""
    found: dict[tuple[str, str, str], list[StackDiagnostic]] = {}
    for warning in sorted(warnings, key=lambda warning: (warning.location.file, warning.location.line, warning.path)):
        kind = (
            ("variable", "")
            if warning.variable
            else (_MEMBER.sub(r"\1", warning.location.path or warning.path), warning.message)
        )
        found.setdefault((warning.location.file, *kind), []).append(warning)
    return tuple(
        _format_unset_variables(group) if group[0].variable else _format_repeated(group) for group in found.values()
    )


def _format_repeated(group: Sequence[StackDiagnostic]) -> str:
    """Format the first of several equivalent warnings, adding the line numbers of the others."""
    first = group[0]
    lines = [
        str(line) for line in dict.fromkeys(warning.location.line for warning in group) if line != first.location.line
    ]
    if not lines:
        return str(first)
    if len(lines) > MAX_LISTED_LINES:
        lines[MAX_LISTED_LINES - 1 :] = [f"{len(lines) - MAX_LISTED_LINES + 1} more"]
    return f"{first} (also on line{'s' if len(lines) > 1 else ''} {join_words(lines)})"


def _format_unset_variables(group: Sequence[StackDiagnostic]) -> str:
    """Return one warning for all unset variables of a file, with the first line that uses each."""
    lines = {warning.variable: warning.location.line for warning in reversed(group)}
    if len(lines) == 1:
        return str(group[0])
    names = join_words(
        [f"{name} (line {lines[name]})" for name in dict.fromkeys(warning.variable for warning in group)]
    )
    return (
        f"{group[0].location.file}: the variables {names} are not set: each defaults to an empty string; use $$NAME to "
        "pass one to the container"
    )


def join_words(words: Sequence[str]) -> str:
    """Join words as an English list: `a, b and c`."""
    return " and ".join(filter(None, (", ".join(words[:-1]), words[-1])))
