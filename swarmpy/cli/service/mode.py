"""Service flags that apply only to some modes, such as `--replicas` and `--schedule`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.model.spec.schedule import load_timezone, next_run_after
from swarmpy.model.spec.service_spec import Schedule, ServiceMode, with_replicas
from swarmpy.model.states import ConcurrencyPolicy, ModeKind, enum_name

MODE_FLAGS: Final = (
    Flag("replicas", "NUMBER", "Number of tasks; for a job, the number of completions (default: 1)"),
    Flag("max-concurrent", "NUMBER", "Maximum number of concurrent tasks of a replicated job, 0 for all (default: 0)"),
    Flag("job-timeout", "DURATION", "Stop and fail a job's run after this long, with its retries (default: 0, never)"),
    Flag("schedule", "CRON", "Cron schedule of a job, such as '*/5 * * * *'; empty for none"),
    Flag(
        "schedule-concurrency",
        "forbid|allow|replace",
        "What to do if a run is due while the previous one is still active (default: forbid)",
    ),
    Flag("schedule-history-limit", "NUMBER", "Number of past runs to keep (default: 5)"),
    Flag("schedule-timezone", "ZONE", "Time zone of the schedule, such as Europe/Berlin (default: UTC)"),
)
_JOB_MODES: Final = (ModeKind.REPLICATED_JOB, ModeKind.GLOBAL_JOB)
_REPLICATED_MODES: Final = (ModeKind.REPLICATED, ModeKind.REPLICATED_JOB)
_MODES_BY_FLAG: Final[Mapping[str, tuple[ModeKind, ...]]] = {
    "replicas": _REPLICATED_MODES,
    "replicas-max-per-node": _REPLICATED_MODES,
    "max-concurrent": (ModeKind.REPLICATED_JOB,),
    "job-timeout": _JOB_MODES,
    "schedule": _JOB_MODES,
    **{f"schedule-{what}": _JOB_MODES for what in ("concurrency", "history-limit", "timezone")},
    **{
        f"{kind}-{what}": (ModeKind.REPLICATED, ModeKind.GLOBAL)
        for kind in ("update", "rollback")
        for what in ("delay", "failure-action", "max-failure-ratio", "monitor", "order", "parallelism")
    },
}
"""The service modes that each mode-specific flag is valid for."""


def initial_mode(flags: FlagValues) -> ServiceMode:
    """Return a new service's `--mode` with one replica, before other flags are applied."""
    kind = flags.choice("mode", ModeKind) or ModeKind.REPLICATED
    return with_replicas(ServiceMode(kind=kind), 1)


def apply_mode_flags(mode: ServiceMode, flags: FlagValues) -> ServiceMode:
    """Return `mode` with the replica, concurrency, timeout and schedule flags applied.

    Raises:
        click.UsageError: a flag is not valid for this mode.
    """
    for name, kinds in _MODES_BY_FLAG.items():
        if flags.any(name) and mode.kind not in kinds:
            modes = "mode" if len(kinds) == 1 else "modes"
            raise usage_error(
                f"--{name} is only valid for the {modes} {' and '.join(map(enum_name, kinds))}, not for "
                f"{enum_name(mode.kind)}"
            )
    replicas, max_concurrent = flags.number("replicas"), flags.number("max-concurrent")
    if replicas is not None:
        mode = with_replicas(mode, replicas)
    if max_concurrent is not None:
        mode = msgspec.structs.replace(mode, max_concurrent=max_concurrent)
    if (timeout_s := flags.duration_s("job-timeout")) is not None:
        mode = msgspec.structs.replace(mode, timeout_s=timeout_s)
    return msgspec.structs.replace(mode, schedule=_apply_schedule_flags(mode.schedule, flags))


def _apply_schedule_flags(current: Schedule | None, flags: FlagValues) -> Schedule | None:
    """Return the job schedule with the flags applied. An empty `--schedule` removes it."""
    values = {
        "cron": flags.parse("schedule", _validate_cron),
        "timezone": flags.parse("schedule-timezone", _validate_timezone),
        "concurrency": flags.choice("schedule-concurrency", ConcurrencyPolicy),
        "history": flags.number("schedule-history-limit", lowest=1),
    }
    changes = {name: value for name, value in values.items() if value is not None}
    if not changes:
        return current
    if changes.get("cron") == "":
        return None
    if current is None and "cron" not in changes:
        raise usage_error("the job has no schedule: set one with --schedule, such as --schedule '*/5 * * * *'")
    return msgspec.structs.replace(current or Schedule(cron=""), **changes)


def _validate_cron(text: str) -> str:
    if text:
        next_run_after(Schedule(cron=text), 0.0)
    return text


def _validate_timezone(text: str) -> str:
    load_timezone(text)
    return text
