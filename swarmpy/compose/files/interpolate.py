"""Compose variable interpolation: `$NAME`, `${NAME:-default}` and related forms.

    $N ${N}         the value; empty, with a warning, if unset
    ${N:-w} ${N-w}  `w` if N is unset or empty / if N is unset
    ${N:?w} ${N?w}  an error with message `w` in the same cases
    ${N:+w} ${N+w}  `w` if N is set and not empty / if N is set
    $$              a literal dollar sign

`w` may itself contain variables and balanced braces.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from swarmpy.compose.files.limits import MAX_DEPTH, LimitError, YamlExpansionBudget
from swarmpy.errors import invalid

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SPECIAL: Final = re.compile(r"[${}]")
_OPERATORS: Final = (":-", ":?", ":+", "-", "?", "+")

MissingVariableCallback = Callable[[str], None]


def ignore_missing(name: str) -> None:
    return None


_REFERENCE: Final = re.compile(r"(?<!\$)\$\{?([A-Za-z_][A-Za-z0-9_]*)")


def referenced_variables(text: str) -> list[str]:
    """Return the names of all variables that `text` refers to, including those in unused defaults."""
    return _REFERENCE.findall(text)


_STRAY_DOLLAR: Final = re.compile(r"\$(?:\$|(?![A-Za-z_{])[^\s$]?)")


def escape_stray_dollars(text: str) -> tuple[str, str]:
    """Escape each `$` that does not start a variable. Return the new text and the first such occurrence, if any."""
    found: list[str] = []

    def escape(match: re.Match[str]) -> str:
        if match[0] == "$$":
            return match[0]
        found.append(match[0])
        return f"${match[0]}"

    return _STRAY_DOLLAR.sub(escape, text), next(iter(found), "")


def escape_dollars(text: str) -> str:
    """Escape dollar signs so that `interpolate` returns `text` unchanged."""
    return text.replace("$", "$$")


def interpolate(
    text: str,
    variables: Mapping[str, str],
    *,
    missing: MissingVariableCallback = ignore_missing,
    budget: YamlExpansionBudget | None = None,
    fallbacks: Mapping[str, str] | None = None,
) -> str:
    """Return `text` with its variables substituted.

    Args:
        missing: called with the name of each unset variable that has no default.
        budget: charged for the value of each referenced variable.
        fallbacks: values for variables that are unset, and have neither a default nor an alternative (`+`).

    Raises:
        SwarmError: INVALID_ARGUMENT for a malformed `$`, a missing required (`?`) variable or an exceeded limit.
            The message does not quote `text`, which may be a password.
    """
    interpolator = _Interpolator(text, variables, fallbacks or {}, budget or YamlExpansionBudget())
    result, end = interpolator.expand(0, missing, depth=0)
    assert end == len(text), "the top-level expansion consumes the whole text"
    return result


class _Interpolator:
    """Recursive descent parser for interpolating one string. Each method returns a value and its end position."""

    def __init__(
        self, text: str, variables: Mapping[str, str], fallbacks: Mapping[str, str], budget: YamlExpansionBudget
    ) -> None:
        self._text = text
        self._variables = variables
        self._fallbacks = fallbacks
        self._budget = budget

    def expand(self, position: int, missing: MissingVariableCallback, *, depth: int) -> tuple[str, int]:
        """Expand up to the end of the text or, inside `${...}`, up to the closing brace."""
        if depth > MAX_DEPTH:
            raise LimitError(f"its variables are nested too deep: the limit is {MAX_DEPTH} levels")
        text = self._text
        parts: list[str] = []
        braces = 0  # depth of literal braces
        while match := _SPECIAL.search(text, position):
            parts.append(text[position : match.start()])
            if match[0] == "$":
                part, position = self._variable(match.start(), missing, depth)
            elif match[0] == "}" and depth and not braces:
                return "".join(parts), match.start()
            else:
                braces += 1 if match[0] == "{" else -1
                part, position = match[0], match.end()
            parts.append(part)
        if depth:
            raise invalid('the value has a "${" without its "}"')
        return "".join((*parts, text[position:])), len(text)

    def _variable(self, position: int, missing: MissingVariableCallback, depth: int) -> tuple[str, int]:
        """Expand the `$` at `position`."""
        text = self._text
        if text.startswith("$$", position):
            return "$", position + 2
        braced = text.startswith("${", position)
        match = _NAME.match(text, position + (2 if braced else 1))
        if match is None and text.startswith("${$", position):
            raise invalid('"${$" builds a variable name from another variable: use the name directly')
        if match is None:
            raise invalid('the value has a "$" without a name: use "$$" for a dollar sign')
        name, position = match.group(), match.end()
        value = self._variables.get(name)
        if value is None and not (braced and text.startswith((":-", ":+", "-", "+"), position)):
            value = self._fallbacks.get(name)
        self._budget.charge(values=1, characters=len(value or ""))
        if not braced or text.startswith("}", position):
            if value is None:
                missing(name)
            return value or "", position + braced
        operator = next((op for op in _OPERATORS if text.startswith(op, position)), "")
        if (other := {".": "dot", " ": "space"}.get(text[position : position + 1])) is not None:
            fix = "if it is a template for another program, deploy the rendered file"
            raise invalid(f'"${{{name}{text[position]}": a variable name cannot contain a {other}; {fix}')
        if not operator:
            raise invalid(f'"${{{name}" must be followed by one of }} :- - :? ? :+ +')
        # Do not warn about unset variables in an unused default.
        used = _uses_word(operator, value)
        word, end = self.expand(position + len(operator), missing if used else ignore_missing, depth=depth + 1)
        return _apply(name, operator, word, value, used=used), end + 1


def _uses_word(operator: str, value: str | None) -> bool:
    absent = not value if operator.startswith(":") else value is None
    return absent is not operator.endswith("+")


def _apply(name: str, operator: str, word: str, value: str | None, *, used: bool) -> str:
    if operator.endswith("?") and used:
        what_to_do = word or "set it in your environment, or in the .env file next to the first stack file"
        raise invalid(f"the variable {name} is {'not set' if value is None else 'empty'}: {what_to_do}")
    if operator.endswith("+"):
        return word if used else ""
    return word if used else value or ""
