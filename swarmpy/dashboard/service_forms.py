"""The forms that edit a service.

A form is converted to flags of `service update`, so the dashboard and the CLI check and apply a change alike.

The service may change while its form is open. So the form's field `shown` has a digest of each variable, setting and
constraint that it started with, and only what differs from those counts as an edit.
"""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.flags import UPDATE_FLAGS
from swarmpy.cli.service.spec_builder import update_spec
from swarmpy.cli.service.update import update
from swarmpy.compose.files.dotenv import parse_value, split_entries
from swarmpy.compose.files.limits import YamlExpansionBudget
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import FailureAction, RestartCondition, Runtime, UpdateOrder, enum_name
from swarmpy.util.units import format_duration

_ESCAPES: Final = str.maketrans({"\n": r"\n", "\r": r"\r", "\t": r"\t", '"': r"\"", "\\": r"\\", "$": r"\$"})


class FlagValue(NamedTuple):
    """A flag of `service update`, without its dashes, and its value."""

    flag: str
    value: str


class Setting(NamedTuple):
    """A field of the settings form, named after its `service update` flag. A blank field means `when_empty`."""

    flag: str
    label: str
    read: Callable[[ServiceSpec], str]
    placeholder: str = ""
    when_empty: str = ""
    choices: Sequence[str] = ()


def _cpus(nano_cpus: int) -> str:
    return f"{nano_cpus / 1e9:.9f}".rstrip("0").removesuffix(".") if nano_cpus else ""


def _memory(size_bytes: int) -> str:
    """Format a size exactly, in the largest unit that divides it."""
    units = ((2**30, "g"), (2**20, "m"), (2**10, "k"), (1, ""))
    return next(f"{size_bytes // size}{unit}" for size, unit in units if not size_bytes % size) if size_bytes else ""


def _arguments(spec: ServiceSpec) -> str:
    container = spec.task.container
    return shlex.join(container.command + container.args if spec.task.runtime is Runtime.PROCESS else container.args)


SETTINGS: Final[Mapping[str, Sequence[Setting]]] = {
    "Program": (Setting("args", "Command", _arguments, "the image's command"),),
    "Resources of each task": (
        Setting("limit-cpu", "CPU limit", lambda spec: _cpus(spec.task.limits.nano_cpus), "none, or 0.5", "0"),
        Setting(
            "limit-memory", "Memory limit", lambda spec: _memory(spec.task.limits.memory_bytes), "none, or 512m", "0"
        ),
        Setting("reserve-cpu", "Reserved CPUs", lambda spec: _cpus(spec.task.reservations.nano_cpus), "none", "0"),
        Setting(
            "reserve-memory", "Reserved memory", lambda spec: _memory(spec.task.reservations.memory_bytes), "none", "0"
        ),
    ),
    "Restarts": (
        Setting(
            "restart-condition",
            "Restart condition",
            lambda spec: enum_name(spec.task.restart.condition),
            choices=[*map(enum_name, RestartCondition)],
        ),
        Setting(
            "stop-grace-period",
            "Stop grace period",
            lambda spec: format_duration(spec.task.container.stop_grace_period_s),
        ),
    ),
    "Updates": (
        Setting("update-parallelism", "Tasks at a time (0: all)", lambda spec: str(spec.update.parallelism)),
        Setting("update-delay", "Delay between them", lambda spec: format_duration(spec.update.delay_s), "0s", "0s"),
        Setting(
            "update-order", "Order", lambda spec: enum_name(spec.update.order), choices=[*map(enum_name, UpdateOrder)]
        ),
        Setting(
            "update-failure-action",
            "On failure",
            lambda spec: enum_name(spec.update.failure_action),
            choices=[*map(enum_name, FailureAction)],
        ),
    ),
}
"""The settings by the heading of their group."""


def shown_digests(spec: ServiceSpec) -> str:
    """Return the value of the field `shown` for a form that is filled from this spec."""
    env = spec.task.container.env
    items = [("env", text) for entry in env for text in (entry, entry.partition("=")[0])]
    items += ((setting.flag, _field_text(setting, spec)) for group in SETTINGS.values() for setting in group)
    items += (("constraint", constraint.strip()) for constraint in spec.task.placement.constraints)
    return " ".join(_digest(*item) for item in items)


def _digest(kind: str, text: str) -> str:
    return hashlib.sha256(f"{kind} {text}".encode()).hexdigest()[:16]


def _was_shown(spec: ServiceSpec, form: Mapping[str, str]) -> Callable[[str, str], bool]:
    digests = set((form.get("shown") or shown_digests(spec)).split())
    return lambda kind, text: _digest(kind, text) in digests


def _field_text(setting: Setting, spec: ServiceSpec) -> str:
    # Browsers remove line breaks from a one-line field. That must not count as an edit by the user.
    return setting.read(spec).replace("\r", "").replace("\n", "")


def settings_flags(spec: ServiceSpec, form: Mapping[str, str]) -> Iterator[FlagValue]:
    """Yield the flags for the fields of the settings form that the user has edited."""
    was_shown = _was_shown(spec, form)
    for setting in (setting for group in SETTINGS.values() for setting in group if setting.flag in form):
        if not was_shown(setting.flag, entered := form[setting.flag].strip()):
            yield FlagValue(setting.flag, entered or setting.when_empty)
    if "constraints" in form:
        old = {constraint.strip(): constraint for constraint in spec.task.placement.constraints}
        new = [line.strip() for line in form["constraints"].splitlines() if line.strip()]
        for text, constraint in old.items():
            if text not in new and was_shown("constraint", text):
                yield FlagValue("constraint-rm", constraint)
        for text in new:
            if text not in old and not was_shown("constraint", text):
                yield FlagValue("constraint-add", text)


def environment_text(env: Iterable[str]) -> str:
    """Return the variables as a `.env` file, one on each line."""
    return "\n".join(map(_environment_line, env))


def _environment_line(entry: str) -> str:
    name, equals, value = entry.partition("=")
    if not value.isprintable() or "'" in value or "\\" in value:
        value = f'"{value.translate(_ESCAPES)}"'
    elif value != value.strip() or any(character in value for character in '"#$'):
        value = f"'{value}'"
    return name + equals + value


def environment_flags(spec: ServiceSpec, form: Mapping[str, str]) -> Iterator[FlagValue]:
    """Yield the flags for the variables that the user has edited in the form's `.env` text."""
    if "variables" not in form:
        raise invalid("the form was sent without its environment variables field: reload the page")
    old = {entry.partition("=")[0]: entry for entry in spec.task.container.env}
    new = _parse_environment(form["variables"].replace("\r\n", "\n"), old.values())
    was_shown = _was_shown(spec, form)
    yield from (FlagValue("env-rm", name) for name in old if name not in new and was_shown("env", name))
    yield from (FlagValue("env-add", entry) for entry in new.values() if not was_shown("env", entry))


def _parse_environment(text: str, current: Iterable[str]) -> dict[str, str]:
    """Return the entries of a `.env` text by name. As in Compose, the last line for a name wins.

    A line that the user has not edited keeps its entry from `current` without being parsed. Such an entry may be a name
    without a value, or have a name that the `.env` syntax does not allow.
    """
    unedited = {_environment_line(entry): entry for entry in current}
    entries: dict[str, str] = {}
    values: dict[str, str] = {}
    budget = YamlExpansionBudget()
    for number, match, line in split_entries(text):
        try:
            entry = unedited.get(line) or _parse_entry(match, values, budget)
        except SwarmError as error:
            raise invalid(f"line {number}: {error.message}") from error
        if entry:
            name, _, value = entry.partition("=")
            entries[name], values[name] = entry, value
    return entries


def _parse_entry(match: re.Match[str] | None, earlier: Mapping[str, str], budget: YamlExpansionBudget) -> str:
    """Return `NAME=value`, or "" for a comment or a blank line."""
    if match is None:
        raise invalid("write NAME=value, with the value either fully quoted or unquoted")
    if not match["name"]:
        return ""
    if not match["given"]:
        raise invalid('the line has no "=": write NAME=value, or delete the line to remove the variable')
    missing: list[str] = []
    value = parse_value(match, earlier, missing.append, budget)
    if missing:
        raise invalid(f"no earlier line sets {missing[0]}: put single quotes around the value to keep a literal $")
    return f"{match['name']}={value}"


def apply_flags(spec: ServiceSpec, flags: Iterable[FlagValue]) -> ServiceSpec:
    """Return the spec as `service update` would change it. Raises `click.UsageError` or INVALID_ARGUMENT."""
    with update.make_context("update", [*(f"--{flag}={value}" for flag, value in flags), "SERVICE"]) as parsed:
        return update_spec(spec, FlagValues(parsed.params, UPDATE_FLAGS), environ={})


def update_command(name: str, flags: Iterable[FlagValue]) -> str:
    words = (word for flag, value in flags for word in (f"--{flag}", value))
    return shlex.join(("swarmpy", "service", "update", *words, name))
