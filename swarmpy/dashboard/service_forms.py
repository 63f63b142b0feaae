"""The forms that edit a service. They become flags of `service update`, so both check and apply a change alike."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.flags import UPDATE_FLAGS
from swarmpy.cli.service.spec_builder import update_spec
from swarmpy.cli.service.update import update
from swarmpy.errors import invalid
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import FailureAction, RestartCondition, Runtime, UpdateOrder, enum_name
from swarmpy.units import format_duration


class FlagValue(NamedTuple):
    """A flag of `service update`, without its dashes, and its value."""

    flag: str
    value: str


class Setting(NamedTuple):
    """A field of the settings form, named after its flag. An empty field stands for `when_empty`."""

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


def settings_flags(spec: ServiceSpec, form: Mapping[str, str]) -> Iterator[FlagValue]:
    """Yield the flags for the fields of the settings form that differ from the spec."""
    for setting in (one for group in SETTINGS.values() for one in group if one.flag in form):
        # Browsers remove line breaks from a one-line field, which is no edit.
        shown = setting.read(spec).replace("\r", "").replace("\n", "")
        if (entered := form[setting.flag].strip()) != shown:
            yield FlagValue(setting.flag, entered or setting.when_empty)
    if "constraints" in form:
        old = [one.strip() for one in spec.task.placement.constraints]
        new = [line.strip() for line in form["constraints"].splitlines() if line.strip()]
        yield from (
            FlagValue("constraint-rm", one) for one in spec.task.placement.constraints if one.strip() not in new
        )
        yield from (FlagValue("constraint-add", one) for one in new if one not in old)


def environment_text(env: Iterable[str]) -> str:
    """Return one `NAME=value` line for each variable. A value that would not survive editing is a JSON string."""
    lines = []
    for entry in env:
        name, equals, value = entry.partition("=")
        is_plain = value.isprintable() and value == value.strip() and not value.startswith('"')
        lines.append(f"{name}{equals}{value if is_plain else json.dumps(value)}")
    return "\n".join(lines)


def environment_flags(spec: ServiceSpec, form: Mapping[str, str]) -> Iterator[FlagValue]:
    """Yield the flags that turn the spec's variables into those of the form's `environment_text`."""
    if "variables" not in form:
        raise invalid("the form has no variables: load the page again")
    old = {entry.partition("=")[0]: entry for entry in spec.task.container.env}
    new: dict[str, str] = {}
    for number, line in enumerate(form["variables"].split("\n"), 1):
        name, equals, value = line.strip().partition("=")
        if not name and not equals:
            continue
        if name not in old and (not name or name.startswith("#") or any(letter.isspace() for letter in name)):
            raise invalid(f"line {number}: write NAME=value, without comments or spaces in the name")
        if not equals and old.get(name) != name:  # a bare name unsets a variable of the image, and may stay
            raise invalid(f'line {number} has no "=": write NAME=value, or delete the line to remove the variable')
        if name in new:
            raise invalid(f"line {number}: {name} is set twice; delete one of its lines")
        new[name] = name + equals + (_unquote(value, number) if value.startswith('"') else value)
    yield from (FlagValue("env-rm", name) for name in old if name not in new)
    yield from (FlagValue("env-add", entry) for name, entry in new.items() if old.get(name) != entry)


def _unquote(value: str, line: int) -> str:
    try:
        text: str = json.loads(value)
        text.encode()  # an escape may be half of a surrogate pair
    except ValueError:
        raise invalid(f'line {line}: a value in quotes must be one JSON string, such as "a\\nb"') from None
    return text


def apply_flags(spec: ServiceSpec, flags: Iterable[FlagValue]) -> ServiceSpec:
    """Return the spec as `service update` would change it. Raises `click.UsageError` or INVALID_ARGUMENT."""
    with update.make_context("update", [*(f"--{flag}={value}" for flag, value in flags), "SERVICE"]) as parsed:
        return update_spec(spec, FlagValues(parsed.params, UPDATE_FLAGS), environ={})


def update_command(name: str, flags: Iterable[FlagValue]) -> str:
    words = (word for flag, value in flags for word in (f"--{flag}", value))
    return shlex.join(("swarmpy", "service", "update", *words, name))
