"""The syntax of backup settings, shared by the service flags and the `x-swarmpy.backup` key."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy, format_keep
from swarmpy.parsing.choices import parse_bool
from swarmpy.util import units

PolicyFields = dict[str, Any]
"""Values for some fields of a `BackupPolicy`."""


def parse_mode(text: str) -> BackupMode:
    if text not in tuple(BackupMode):
        raise invalid(f"unknown backup mode {text!r}: use one of {', '.join(BackupMode)}")
    return BackupMode(text)


def parse_keep_s(text: str) -> float:
    """Parse a backup retention period, where `forever` is 0.

    For a number without a unit, the error suggests days. The error for other durations suggests adding `s`, which would
    make backups expire within seconds.
    """
    if text == "forever":
        return 0.0
    if units.is_whole_number(text) and int(text):
        raise invalid(f"{text} has no unit: write {text}d to keep backups for {text} days")
    try:
        seconds = units.parse_lifetime_s(text)
    except SwarmError as error:
        raise invalid("use days or hours, such as 30d or 12h, or forever") from error
    if not seconds:
        raise invalid("use a duration longer than 0s, such as 30d, or forever")
    return seconds


SETTINGS: Final[Mapping[str, Callable[[str], PolicyFields]]] = {
    "schedule": lambda text: {"schedule": text},
    "keep": lambda text: {"keep_s": parse_keep_s(text)},
    "mode": lambda text: {"mode": parse_mode(text)},
    "target": lambda text: {"target": text},
    "max_pause": lambda text: {"max_pause_s": units.parse_duration_s(text)},
    "test": lambda text: {"is_tested": parse_bool(text)},
}
"""The parser of each setting other than the two commands, by its stack file key."""
COMMANDS: Final = {"dump": "dump_command", "restore": "restore_command"}
"""The field of each command, by its stack file key."""
LISTS: Final = ("exclude", "include")
"""The settings that are lists. Each has the same name as a field, a stack file key and, after `--backup-`, a flag."""


def with_settings(policy: BackupPolicy, fields: PolicyFields) -> BackupPolicy:
    """Return a policy with some fields changed.

    Setting a dump command selects the dump mode. Selecting another mode removes the dump and restore commands.
    """
    if fields.get("dump_command"):
        fields = {"mode": BackupMode.DUMP} | fields
    elif fields.get("mode", BackupMode.DUMP) is not BackupMode.DUMP:
        fields = dict.fromkeys(COMMANDS.values(), ()) | fields
    return replace(policy, **fields)


def turns_backups_off(fields: PolicyFields) -> bool:
    return bool(fields.get("schedule") == "none")


def format_settings(policy: BackupPolicy) -> dict[str, str]:
    """Return the settings that are in effect, by their stack file keys."""
    settings = {
        "schedule": policy.schedule,
        "keep": format_keep(policy.keep_s),
        "mode": policy.mode.value,
        "target": policy.target,
        "dump": shlex.join(policy.dump_command),
        "restore": shlex.join(policy.restore_command),
        "max_pause": units.format_duration(policy.max_pause_s) if policy.mode is BackupMode.PAUSE else "",
        "exclude": shlex.join(policy.exclude),
        "include": shlex.join(policy.include),
        "test": "" if policy.is_tested else "false",
    }
    return {name: text for name, text in settings.items() if text}
