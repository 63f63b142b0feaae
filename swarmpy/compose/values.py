"""Parsers for Compose values. Each converts a YAML node to a typed value or raises a user-facing error."""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, TypeVar

from swarmpy.compose.diagnostics import YamlNodeError, attribute_errors_to
from swarmpy.compose.files.dotenv import chain_variables, check_size
from swarmpy.compose.files.limits import YamlExpansionBudget
from swarmpy.compose.files.tree import YamlNode, describe_type
from swarmpy.compose.files.yaml_errors import QUOTE_HINT
from swarmpy.compose.pull_policy import PullPolicy, parse_pull_policy
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.kernel import ALL, capability_name
from swarmpy.model.spec.service_spec import Ulimit
from swarmpy.parsing.choices import parse_choice
from swarmpy.parsing.command_line import split_command_line
from swarmpy.parsing.normalization import normalize_user
from swarmpy.parsing.pairs import normalize_host_entry, parse_env, read_env_file
from swarmpy.parsing.ulimits import build_ulimit, merge_ulimits
from swarmpy.registry.reference import parse_reference
from swarmpy.util import units
from swarmpy.util.files import is_missing

E = TypeVar("E", bound=enum.IntEnum)

STARTED: Final = "service_started"
HEALTHY: Final = "service_healthy"
COMPLETED: Final = "service_completed_successfully"
"""Conditions of `depends_on`."""

_BOOLEANS: Final = {
    **dict.fromkeys(("true", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "no", "n", "off", "0"), False),
}
_BRACKETS: Final = re.compile(r"(?<=:)\[([^\[]*)\]$")


def text(node: YamlNode) -> str:
    """Return a scalar as a string. Numbers keep their original spelling."""
    match node.value:
        case dict():
            raise YamlNodeError(node, f"must be a string, not {describe_type(node.value)}: {QUOTE_HINT}")
        case list() | None:
            raise YamlNodeError(node, f"must be a string, not {describe_type(node.value)}")
        case bool() if not node.written:
            return "true" if node.value else "false"
    return node.written or str(node.value)


def boolean(node: YamlNode) -> bool:
    """Parse a boolean, also accepting words such as `yes` and `off` that YAML 1.2 treats as strings."""
    word = text(node).lower()
    if word not in _BOOLEANS:
        raise invalid(f'must be true or false, not "{word}"')
    return _BOOLEANS[word]


def image(node: YamlNode) -> str:
    """Parse an image name and normalize it, with its tag, as the Docker CLI does. An empty string stays empty."""
    return parse_reference(name).familiar() if (name := text(node)) else ""


def pull_policy(node: YamlNode) -> PullPolicy:
    return parse_pull_policy(text(node))


def capabilities(node: YamlNode) -> tuple[str, ...]:
    """Parse a list of capabilities into their full names or `ALL`, as the Docker CLI does."""
    return tuple("ALL" if (full := capability_name(name)) == ALL else full or name for name in strings(node))


def user(node: YamlNode) -> str:
    """Parse `user`. Like Docker, accept a value such as `:`, which `${UID}:${GID}` becomes if both are unset."""
    return normalize_user(text(node))


def choice(choices: type[E]) -> Callable[[YamlNode], E | None]:
    """Return a parser for an enum. An empty string, such as from an unset variable, parses as None."""

    def parse(node: YamlNode) -> E | None:
        word = text(node)
        try:
            return parse_choice(word, choices) if word else None
        except SwarmError as error:
            raise invalid(f'"{word}" is not valid: {error.message}') from error

    return parse


def integer(lowest: int = 0, highest: int = 2**31 - 1) -> Callable[[YamlNode], int]:
    """Return a parser for integers from `lowest` to `highest`."""

    def parse(node: YamlNode) -> int:
        try:
            is_whole = isinstance(node.value, float) and node.value.is_integer()  # Docker accepts 2.0 as 2
            number = int(node.value) if isinstance(node.value, int | float) and is_whole else int(text(node))
        except ValueError:
            raise invalid(f'must be an integer, not "{text(node)}"') from None
        if number < lowest:
            raise invalid(f"must be {lowest} or more, not {number}")
        if number > highest:
            raise invalid(f"must be {highest} or less, not {number}")
        return number

    return parse


def ratio(node: YamlNode) -> float:
    try:
        number = float(text(node))
    except ValueError:
        number = -1.0
    if not 0.0 <= number <= 1.0:
        raise invalid(f'must be a number from 0 to 1, not "{text(node)}"')
    return number


def pids(node: YamlNode) -> int:
    """Parse a PID limit. Both -1 and 0 mean unlimited."""
    return max(integer(lowest=-1)(node), 0)


def generic_resources(node: YamlNode) -> dict[str, int]:
    """Parse a list of `{discrete_resource_spec: {kind: gpu, value: 1}}` into amounts by kind."""
    found = {}
    for item in node.items:
        with attribute_errors_to(item):
            keys = item.mapping["discrete_resource_spec"].mapping if "discrete_resource_spec" in item.mapping else {}
            if not {"kind", "value"} <= keys.keys():
                raise invalid("each item needs a discrete_resource_spec with kind and value")
            found[text(keys["kind"])] = integer()(keys["value"])
    return found


def duration_s(node: YamlNode) -> float:
    return units.parse_duration_s(text(node))


def memory_bytes(node: YamlNode) -> int:
    return units.parse_memory_bytes(text(node))


def nano_cpus(node: YamlNode) -> int:
    """Parse a CPU count into nano-CPUs. An empty string, such as from an unset variable, means no limit."""
    return units.parse_nano_cpus(text(node) or "0")


def strings(node: YamlNode) -> tuple[str, ...]:
    """Parse a list of scalars as strings."""
    return tuple(text(item) for item in node.items)


def command(node: YamlNode) -> tuple[str, ...]:
    """Parse a command: a list of arguments, or a string that is split with shell-like quoting."""
    return strings(node) if isinstance(node.value, list) else split_command_line(text(node))


def entrypoint(node: YamlNode) -> tuple[str, ...]:
    """Parse `entrypoint`. An empty one becomes `("",)`, which clears the image's entrypoint."""
    return command(node) or ("",)


def pairs(node: YamlNode) -> dict[str, str | None]:
    """Parse a mapping or a list of `key=value` strings. A key without a value maps to None."""
    if isinstance(node.value, list) or (isinstance(node.value, str) and "=" in node.value):
        if wrong := next((item for item in node.items if isinstance(item.value, dict)), None):
            raise YamlNodeError(wrong, "list items must be NAME=VALUE: use that form, or remove the dashes")
        items = (line.partition("=") for item in node.items if (line := text(item)))
        return {key: value if equals else None for key, equals, value in items}
    return {key: None if child.value is None else text(child) for key, child in node.mapping.items()}


def labels(node: YamlNode) -> dict[str, str]:
    return {key: value or "" for key, value in pairs(node).items()}


def external(node: YamlNode) -> str | None:
    """Parse `external`: None if false, otherwise `external.name` or an empty string."""
    if isinstance(node.value, dict):
        return text(node.value["name"]) if "name" in node.value else ""
    return "" if boolean(node) else None


def expand_home(path: str) -> str:
    """Expand a leading `~` in a path or `path:...` spec to the user's home directory."""
    return f"{Path.home()}{path[1:]}" if path.startswith(("~/", "~:")) or path == "~" else path


def env_entries(node: YamlNode) -> list[str]:
    """Parse `environment` into `KEY=value` entries, or a bare `KEY` for a value to be inherited."""
    return [key if value is None else f"{key}={value}" for key, value in pairs(node).items()]


def env_files(
    directory: Path,
    known: Mapping[str, str],
    read: Callable[[Path, Mapping[str, str]], Mapping[str, str]],
    budget: YamlExpansionBudget,
) -> Callable[[YamlNode], dict[str, str]]:
    """Return a parser for `env_file`: a path, or a list of paths or `{path, required, format}` mappings.

    Args:
        known: variables for interpolation, in addition to those from earlier files.
        read: parses a file that is not in raw format, given the variables known so far.
    """

    def parse(node: YamlNode) -> dict[str, str]:
        found: dict[str, str] = {}
        for item in node.items if isinstance(node.value, list) else [node]:
            with attribute_errors_to(item):
                keys = item.mapping if isinstance(item.value, dict) else {"path": item}
                if "path" not in keys:
                    raise invalid("an env_file needs a path")
                path = directory / expand_home(text(keys["path"]))
                form = text(keys["format"]) if "format" in keys else ""
                if form not in ("", "raw"):
                    raise invalid(f"unknown format {form} for {path.name}: use raw, or remove it")
                if "required" in keys and not boolean(keys["required"]) and is_missing(path):
                    continue
                if form:
                    check_size(path)
                    entries = parse_env(read_env_file(path), known)
                    budget.charge(values=len(entries), characters=path.stat().st_size + sum(map(len, entries)))
                    found.update(dict(entry.split("=", 1) for entry in entries))
                else:
                    found.update(read(path, chain_variables(known, found)))
        return found

    return parse


def ulimits(node: YamlNode) -> tuple[Ulimit, ...]:
    """Parse `ulimits`. Each is a single number or a mapping with `soft` and `hard`."""
    found = []
    for name, child in node.mapping.items():
        with attribute_errors_to(child):
            soft, hard = (
                child.mapping.get(key) if isinstance(child.value, dict) else child for key in ("soft", "hard")
            )
            if soft is None or hard is None:
                raise invalid(f"{name} needs both soft and hard limits, or a single number")
            found.append(build_ulimit(name, text(soft), text(hard)))
    return merge_ulimits((), found)


def depends_on(node: YamlNode) -> dict[str, str]:
    """Parse `depends_on` into a condition for each service name."""
    if isinstance(node.value, list):
        return dict.fromkeys(strings(node), STARTED)
    found = {}
    for name, child in node.mapping.items():
        found[name] = text(child.mapping["condition"]) if "condition" in child.mapping else STARTED
        if found[name] not in (STARTED, HEALTHY, COMPLETED):
            message = f"{found[name]} is not a valid condition for {name}: use one of {STARTED}, {HEALTHY}, {COMPLETED}"
            raise YamlNodeError(child, message)
    return found


def one_or_more(node: YamlNode) -> tuple[str, ...]:
    """Parse a single scalar or a list of scalars as strings."""
    return strings(node) if isinstance(node.value, list) else (text(node),)


def hosts(node: YamlNode) -> tuple[str, ...]:
    """Parse an `extra_hosts` list or mapping into `name:address` entries.

    Surrounding spaces and the brackets of IPv6 addresses are removed. As in Docker, list items without a separator are
    skipped. The address is empty if it is null or came from an unset variable.
    """
    if isinstance(node.value, list):
        pairs = (normalize_host_entry(item).partition(":") for item in strings(node))
        entries = [f"{name.strip()}:{address.strip()}" for name, colon, address in pairs if colon]
    else:
        given = {name: () if child.value is None else one_or_more(child) for name, child in node.mapping.items()}
        entries = [f"{name}:{address}" for name, addresses in given.items() for address in addresses or ("",)]
    return tuple(_BRACKETS.sub(r"\1", entry) for entry in entries)
