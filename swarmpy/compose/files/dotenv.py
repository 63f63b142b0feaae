r"""Parser for `.env` and `env_file` files in Compose's syntax.

    A=b $C # d    unquoted: interpolated, ends at ` #`
    A="b $C\n"    double-quoted: interpolated, with escapes, may span lines
    A='b $C'      single-quoted: literal
    A             inherits the existing value, if any

The `--env-file` of a service or a container is read verbatim instead (see `swarmpy.parsing.pairs`), as is an `env_file`
by `docker stack deploy`.
"""

from __future__ import annotations

import os
import re
import stat
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple, cast

from swarmpy.compose.diagnostics import StackDiagnostic, StackDiagnostics
from swarmpy.compose.files.interpolate import MissingVariableCallback, ignore_missing, interpolate, referenced_variables
from swarmpy.compose.files.limits import LimitError, YamlExpansionBudget
from swarmpy.errors import SwarmError, invalid
from swarmpy.parsing.pairs import MAX_ENV_FILE_BYTES, read_text

_LINE: Final = re.compile(
    r"""[^\S\n]*+
    (?: (?:export[^\S\n]++)? (?P<name>[\w.\-\[\]]++) [^\S\n]*+
        (?P<given> [=:]
            (?: [^\S\n]*+'(?P<single>(?:[^'\\]|\\.)*)'
              | [^\S\n]*+"(?P<double>(?:[^"\\]|\\.)*)"
              | (?![^\S\n]*+['"])(?P<plain>(?:(?!\s\#)[^\n])*)
            )
        )?
    )?
    [^\S\n]*+(?:\#[^\n]*)?(?:\n|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ESCAPED: Final = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$$"}


def chain_variables(*layers: Mapping[str, str]) -> Mapping[str, str]:
    """Return a combined view of several variable mappings without copying them. Earlier mappings take priority."""
    return ChainMap(*cast("tuple[dict[str, str], ...]", layers))


class WatchedVariables(Mapping[str, str]):
    """A mapping of variables, some of which have a warning. The warning is recorded when its variable is first read."""

    def __init__(
        self, values: Mapping[str, str], warnings: Mapping[str, StackDiagnostic], found: StackDiagnostics
    ) -> None:
        self._values, self._warnings, self._found = values, dict(warnings), found

    def __getitem__(self, name: str) -> str:
        if name in self._warnings:
            self._found.extend([self._warnings.pop(name)])
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


def check_size(path: Path) -> None:
    """Raise LimitError for an environment file that is too large, or is a device, which may never end."""
    try:
        status = path.stat()
    except OSError:
        return  # the subsequent read reports the error
    except ValueError as error:  # a NUL character
        raise invalid(f"cannot read environment file {str(path)!r}: {error}") from error
    if (stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode)) and not path.samefile(os.devnull):
        raise LimitError(f"environment file {path} is a device: use a regular file")
    if status.st_size > MAX_ENV_FILE_BYTES:
        raise LimitError(f"environment file {path} is larger than {MAX_ENV_FILE_BYTES >> 20} MiB: shorten it")


class DotEnv(NamedTuple):
    """A parsed `.env` file. `odd` maps variable names to warnings, as (line number, message)."""

    values: dict[str, str]
    odd: dict[str, tuple[int, str]]


def read_dot_env(path: Path, known: Mapping[str, str], budget: YamlExpansionBudget | None = None) -> DotEnv:
    """Parse the implicit `.env` file. A missing file yields no variables.

    Invalid lines are never errors, because `docker stack deploy` ignores this file and it may be meant for other tools.

    Args:
        known: variables for interpolation. They take priority over those in the file.

    Raises:
        SwarmError: INVALID_ARGUMENT if the file cannot be read.
    """
    found: dict[str, str] = {}
    warnings: dict[str, tuple[int, str]] = {}
    variables, budget = chain_variables(known, found), budget or YamlExpansionBudget()
    for number, match, line in _read_entries(path, budget) if path.is_file() else ():
        name, _, raw_value = line.strip().removeprefix("export ").partition("=")
        name = (name if match is None else match["name"] or "").strip()
        if not name or name in known or (match is not None and not match["given"]):
            continue
        missing: list[str] = []
        try:
            if match is None:
                raise invalid("its quotes do not enclose the whole value")
            found[name] = parse_value(match, variables, missing.append, budget)
        except LimitError as error:
            raise LimitError(f"{path}:{number}: {name}: {error.message}") from error
        except SwarmError as error:
            found[name] = raw_value.strip()
            warnings[name] = number, f"{name} is used verbatim: {error.message}"
        if missing:
            message = "defaulting to an empty string; put single quotes around the whole value to keep a literal $"
            warnings[name] = number, f"{name}: the variable {missing[0]} is not set: {message}"
        elif match is not None and match["single"] is None:
            for used in filter(warnings.__contains__, referenced_variables(raw_value)):
                warnings.setdefault(name, warnings[used])
    return DotEnv(found, warnings)


def read_variables(
    path: Path,
    known: Mapping[str, str],
    *,
    missing_at: Callable[[int], MissingVariableCallback] = lambda line: ignore_missing,
    budget: YamlExpansionBudget | None = None,
) -> dict[str, str]:
    """Parse an explicitly named env file.

    Args:
        known: variables for interpolation. They take priority over those from earlier lines.
        missing_at: given a line number, returns the callback for the unset variables that the line refers to.

    Raises:
        SwarmError: INVALID_ARGUMENT if the file cannot be read or a line is invalid.
    """
    found: dict[str, str] = {}
    variables, budget = chain_variables(known, found), budget or YamlExpansionBudget()
    for number, match, _ in _read_entries(path, budget):
        if match is None:
            raise _syntax_error(path, number)
        name = match["name"]
        if match["given"]:
            try:
                found[name] = parse_value(match, variables, missing_at(number), budget)
            except SwarmError as error:
                raise invalid(f"{path}:{number}: {name}: {error.message}") from error
        elif name and name in known:
            found[name] = known[name]
    return found


class ParsedEnvFile(NamedTuple):
    """A parsed `env_file`.

    `others` names the variables that `docker stack deploy` would read differently. `verbatim` has the values that
    `docker stack deploy` would read.
    """

    values: dict[str, str]
    others: tuple[str, ...] = ()
    verbatim: Mapping[str, str] = MappingProxyType({})


def read_service_variables(
    path: Path,
    known: Mapping[str, str],
    budget: YamlExpansionBudget | None = None,
    fallbacks: Mapping[str, str] | None = None,
) -> ParsedEnvFile:
    """Parse a service's `env_file`, tolerating the unquoted style used with `docker stack deploy`.

    A value that Compose cannot parse or that refers to an unset variable, such as a password with `$`, is kept
    verbatim. For `fallbacks`, see `interpolate`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the file cannot be read or a line is invalid.
    """
    found: dict[str, str] = {}
    variables, budget = chain_variables(known, found), budget or YamlExpansionBudget()
    others = {}
    for number, match, line in _read_entries(path, budget):
        name, equals, raw_value = line.strip().partition("=")
        if match is not None and not match["given"]:
            found.update({key: known[key] for key in (match["name"],) if key in known})
            continue
        value = None if match is None else _complete_value(match, variables, budget, fallbacks)
        if match is not None and value is not None:
            name = match["name"]
            if value != raw_value:
                others[name] = raw_value
        elif equals and name and not any(c.isspace() for c in name):
            value = raw_value
        else:
            raise _syntax_error(path, number)
        found[name] = value
    return ParsedEnvFile(found, tuple(others), others)


def _complete_value(
    match: re.Match[str], variables: Mapping[str, str], budget: YamlExpansionBudget, fallbacks: Mapping[str, str] | None
) -> str | None:
    """Return an entry's interpolated value, or None if it refers to an unset variable or is malformed."""
    missing: list[str] = []
    try:
        value = parse_value(match, variables, missing.append, budget, fallbacks)
    except LimitError:
        raise
    except SwarmError:
        return None
    return None if missing else value


def _read_entries(path: Path, budget: YamlExpansionBudget) -> Iterator[tuple[int, re.Match[str] | None, str]]:
    check_size(path)
    text = read_text(path)
    budget.charge(values=1 + text.count("\n"), characters=len(text), where=path)
    return split_entries(text)


def split_entries(text: str) -> Iterator[tuple[int, re.Match[str] | None, str]]:
    """Yield (line number, match, first line) for each entry. The match is None for an invalid line.

    In a match, the group `name` is None for a comment or a blank line. The group `given` is None for a name without a
    value.
    """
    position, number = 0, 1
    while position < len(text):
        match = _LINE.match(text, position)
        line_end = text.find("\n", position) % (len(text) + 1)
        yield number, match, text[position:line_end]
        end = line_end + 1 if match is None else match.end()
        number += text.count("\n", position, end)
        position = end


def _syntax_error(path: Path, number: int) -> SwarmError:
    return invalid(f"{path}:{number}: expected NAME=value, with the value either fully quoted or unquoted")


def parse_value(
    match: re.Match[str],
    variables: Mapping[str, str],
    missing: MissingVariableCallback,
    budget: YamlExpansionBudget,
    fallbacks: Mapping[str, str] | None = None,
) -> str:
    if match["single"] is not None:
        return match["single"].replace("\\'", "'")
    if match["double"] is None:
        return interpolate(match["plain"].strip(), variables, missing=missing, budget=budget, fallbacks=fallbacks)
    text = _ESCAPE.sub(lambda escape: _ESCAPED.get(escape[1], escape[0]), match["double"])
    return interpolate(text, variables, missing=missing, budget=budget, fallbacks=fallbacks)
