"""Validation of a service's backup policy."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.schedule import next_run_after
from swarmpy.model.spec.service_spec import Schedule, ServiceSpec
from swarmpy.model.states import ModeKind, VolumeAffinity, enum_name
from swarmpy.model.storage.mounts import backed_up_mounts, is_per_task
from swarmpy.model.validate.checks import check_duration, check_no_nul
from swarmpy.model.validate.names import check_config_or_secret_name

MAX_PAUSE_S: Final = 600.0
_SHELL_OPERATOR: Final = re.compile(r"\|\|?|&&|<|[12&]?>\S*")


def check_backup(spec: ServiceSpec) -> Iterator[Problem]:
    policy = spec.backup
    if policy is None:
        return
    if spec.mode.kind is not ModeKind.REPLICATED:
        kind = enum_name(spec.mode.kind)
        yield Problem("backup", f"applies only to replicated services, not to {kind} mode: remove it")
    elif not backed_up_mounts(spec.task):
        yield Problem(
            "backup",
            "the service writes to no named local volume, and bind mounts and volumes with a driver or options, such "
            "as those on a file server, are not backed up: mount a volume, or remove the backup settings",
        )
    elif any(map(is_per_task, backed_up_mounts(spec.task))):
        yield Problem("backup", "a volume that is named after its task cannot be backed up: use {{.Task.Slot}}")
    elif spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        yield Problem("backup", "with the volume affinity none, a task may get an empty volume: remove one of them")
    try:
        next_run_after(Schedule(cron=policy.schedule), 0.0)
    except SwarmError as error:
        yield Problem("backup.schedule", error.message)
    yield from check_duration("backup.keep_s", policy.keep_s)
    if not 0 < policy.max_pause_s <= MAX_PAUSE_S:
        yield Problem("backup.max_pause_s", f"must be longer than 0s and at most {MAX_PAUSE_S:g}s")
    if policy.target:
        yield from check_config_or_secret_name("backup.target", policy.target, "backup target")
    yield from _check_commands(policy)
    if policy.mode is BackupMode.DUMP:
        yield from _check_dumped_service(spec)


def _check_commands(policy: BackupPolicy) -> Iterator[Problem]:
    for path, command, purpose in (
        ("backup.dump_command", policy.dump_command, "writes the data to standard output"),
        ("backup.restore_command", policy.restore_command, "loads a dump from standard input"),
    ):
        if policy.mode is not BackupMode.DUMP and command:
            yield Problem(path, f"applies only to the mode dump, not to {policy.mode}: remove it")
        elif policy.mode is BackupMode.DUMP and not (command and command[0]):
            yield Problem(path, f"is missing: give the command that {purpose}")
        if operator := next(filter(_SHELL_OPERATOR.fullmatch, command), None):
            yield Problem(path, f"has `{operator}`, but runs without a shell: write `bash -o pipefail -c '...'`")
        yield from check_no_nul(path, "".join(command))


def _check_dumped_service(spec: ServiceSpec) -> Iterator[Problem]:
    if len({mount.source for mount in backed_up_mounts(spec.task)}) > 1:
        fix = "use the mode pause, or make those without data anonymous volumes"
        yield Problem("backup.mode", f"a dump stands for one volume, but the service has several: {fix}")
    if any("subpath" in mount.options for mount in backed_up_mounts(spec.task)):
        fix = "give the service a volume of its own, or use the mode pause"
        yield Problem("backup.mode", f"a dump stands for a whole volume, but the service mounts a subpath: {fix}")
    if spec.autoscaling is not None and spec.autoscaling.idle_after_s:
        yield Problem("backup.mode", "a dump needs a running task, but the service scales to zero: use the mode pause")
