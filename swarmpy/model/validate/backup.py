"""Validation of a service's backup policy."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.schedule import next_run_after
from swarmpy.model.spec.service_spec import Schedule, ServiceSpec
from swarmpy.model.states import VolumeAffinity, enum_name
from swarmpy.model.storage.backup_scope import dumped_mounts, has_data_to_save, names_mount, saved_mounts
from swarmpy.model.storage.dump_commands import built_in_commands, uses_built_in_commands
from swarmpy.model.storage.mount_records import Sharing, mounts_of
from swarmpy.model.validate.checks import check_duration, check_no_nul
from swarmpy.model.validate.names import check_config_or_secret_name

MAX_PAUSE_S: Final = 600.0
MAX_ENTRIES: Final = 100
MAX_ENTRY_LENGTH: Final = 255
_UNSUPPORTED_PATTERN: Final = re.compile(r"^!|[\[\\]|[^/]\*\*|\*\*[^/]")
_SHELL_OPERATOR: Final = re.compile(r"\|\|?|&&|<|[12&]?>\S*")


def check_backup(spec: ServiceSpec) -> Iterator[Problem]:
    policy = spec.backup
    if policy is None:
        return
    if spec.mode.kind.is_job:
        yield Problem("backup", f"does not apply to {enum_name(spec.mode.kind)} mode: remove it")
    elif not has_data_to_save(spec):
        yield Problem(
            "backup",
            "the service writes to no local volume or directory, and system paths and volumes with a driver, a device "
            "or a file server are not backed up: mount a volume, or remove the backup settings",
        )
    elif any(record.sharing is Sharing.TASK and not record.path for record in saved_mounts(spec)):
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
    if not uses_built_in_commands(policy):
        yield from _check_commands(policy)
    elif built_in_commands(spec) is None:
        yield Problem(
            "backup.mode",
            "dumps are built in only for PostgreSQL (without TimescaleDB), MySQL and MariaDB: use the mode pause, or "
            "give your own dump and restore commands",
        )
    yield from _check_entries("backup.exclude", policy.exclude, spec)
    yield from _check_entries("backup.include", policy.include, spec)
    if policy.mode is BackupMode.DUMP:
        yield from _check_dumped_service(spec)


def _check_entries(path: str, entries: Sequence[str], spec: ServiceSpec) -> Iterator[Problem]:
    if len(entries) > MAX_ENTRIES or any(len(entry) > MAX_ENTRY_LENGTH for entry in entries):
        yield Problem(path, f"may have {MAX_ENTRIES} entries of up to {MAX_ENTRY_LENGTH} characters: use wildcards")
        return
    yield from check_no_nul(path, "".join(entries))
    for entry in entries:
        if any(names_mount(entry, spec, record) for record in mounts_of(spec.task).all):
            continue
        if not entry.strip("/.* "):
            yield Problem(path, f"{entry!r} would match everything: name a mount, a path or a pattern such as *.log")
        elif _UNSUPPORTED_PATTERN.search(entry):
            yield Problem(path, f"{entry!r} is not supported: the wildcards are *, ? and a ** between slashes")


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
    volumes = [record.mount for record in dumped_mounts(spec) if not record.path]
    if len({mount.source for mount in volumes}) > 1:
        fix = "use the mode pause, or exclude those without data"
        yield Problem("backup.mode", f"a dump stands for one volume, but the service has several: {fix}")
    if any("subpath" in mount.options for mount in volumes):
        fix = "give the service a volume of its own, or use the mode pause"
        yield Problem("backup.mode", f"a dump stands for a whole volume, but the service mounts a subpath: {fix}")
    if spec.autoscaling is not None and spec.autoscaling.idle_after_s:
        yield Problem("backup.mode", "a dump needs a running task, but the service scales to zero: use the mode pause")
