"""Masks a service's environment values, secrets and passwords in its tasks' output, before a quote of it is stored.

Viewers, events and webhooks get such quotes, but may not read the values. The leader masks them rather than the worker,
so that reports from outdated workers are covered.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SECRETS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.spec.payloads import archives, split_payload_id
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.helper_services import helped_name
from swarmpy.model.workload.masking import HIDDEN, ValueMasker, find_passwords, is_plain_path
from swarmpy.model.workload.task import LocalRestarts, Task, TaskStatus
from swarmpy.reasons import UNHEALTHY_PREFIX, Reason
from swarmpy.security import sealing
from swarmpy.util.archive.file_tree import TreeEntry, content_bytes, unpack_tree

NOT_QUOTED: Final = "<not quoted: the service's files are too large or binary, so their passwords cannot be masked>"

_MAX_CACHED_VERSIONS: Final = 8
_MAX_ARCHIVED_BYTES: Final = 256 * 1024
"""How many bytes of a service's uploaded files, and of its configs, can be masked. Processing a whole source tree would
stall the leader."""


class _Values(NamedTuple):
    """The masker for a service version. `is_complete` is false if the version has binary or too large files."""

    masker: ValueMasker
    is_complete: bool


class QuoteMasker:
    """Masks the output of tasks. It caches the values of a few versions, since large secrets are slow to split.

    Args:
        for_log_reader: do not mask the text of uploaded files, or variables that are paths, since they explain many
            failures.
    """

    def __init__(self, *, for_log_reader: bool = False) -> None:
        self._for_log_reader = for_log_reader
        self._by_version: dict[str, _Values] = {}

    def mask(self, view: StoreView, task: Task, output: str, *, is_from_node: bool = False) -> str:
        """Return a line of a task's output with the task's sensitive values masked.

        If the values can no longer be read from the store, the whole line is replaced with `HIDDEN`. If the
        task's files cannot be masked, it is replaced with `NOT_QUOTED`, unless the node has written it.
        """
        if not output:
            return output
        version_id = task.service_version_id
        values = self._by_version.pop(version_id, None) or _read_values(
            view, version_id, for_log_reader=self._for_log_reader
        )
        if values is None:
            return HIDDEN
        self._by_version[version_id] = values
        if len(self._by_version) > _MAX_CACHED_VERSIONS:
            del self._by_version[next(iter(self._by_version))]
        return values.masker.mask(output) if values.is_complete or is_from_node or self._for_log_reader else NOT_QUOTED

    def mask_status(self, view: StoreView, task: Task, status: TaskStatus) -> TaskStatus:
        """Return a status with the output of the task's program and of its checks masked."""
        if status.error:
            status = replace(status, error=self._mask_error(view, task, status))
        if (history := status.local_restarts) is not None:
            status = replace(status, local_restarts=replace(history, error=self._mask_error(view, task, history)))
        if status.reason == Reason.CHECK_PROGRAM_MISSING:  # the program's name is a word of the check
            status = replace(status, message=self.mask(view, task, status.message, is_from_node=True))
        if status.primary_output:
            status = replace(status, primary_output=self.mask(view, task, status.primary_output))
        # Any other text of a task that is not running is the node's own error. While ports are closed, it names them.
        fails_check = status.reason in (Reason.NOT_HEALTHY_YET, Reason.UNHEALTHY)
        names_ports = bool(status.closed_ports) or status.reason == Reason.AWAITS_LISTENER
        if status.not_ready_reason and (fails_check or (status.state is TaskState.RUNNING and not names_ports)):
            prefix = UNHEALTHY_PREFIX if status.not_ready_reason.startswith(UNHEALTHY_PREFIX) else ""
            output = status.not_ready_reason.removeprefix(prefix)
            output = self.mask(view, task, output, is_from_node=_is_probed(view, task, for_health=fails_check))
            status = replace(status, not_ready_reason=prefix + output)
        return status

    def _mask_error(self, view: StoreView, task: Task, ended: TaskStatus | LocalRestarts) -> str:
        if ended.reason in (
            Reason.COMMAND_NOT_FOUND,
            Reason.COMMAND_NOT_EXECUTABLE,
        ):  # the name may have arguments
            return ValueMasker(find_passwords(ended.error)).mask(ended.error)
        has_exited = ended.exit_code is not None and ended.reason != Reason.OUT_OF_MEMORY
        if not has_exited and ended.reason != Reason.UNHEALTHY:
            return ended.error
        outcome, separator, output = ended.error.partition(": ")
        return outcome + separator + self.mask(view, task, output)


def _is_probed(view: StoreView, task: Task, *, for_health: bool) -> bool:
    """Return whether the node's own probes, rather than a command, check a task's health or else its readiness."""
    if (version := view.get(SERVICE_VERSIONS, task.service_version_id)) is None:
        return False
    check = version.task.container.healthcheck if for_health else version.task.container.readiness
    if check is None or not check.test:
        return not for_health  # the image may have a health check
    return check.test[0] in ("HTTP", "TCP")


def masked_lines(view: StoreView, task: Task, lines: Iterable[str], *, for_log_reader: bool = False) -> tuple[str, ...]:
    """Return lines of a task's output with the task's sensitive values masked."""
    quotes = QuoteMasker(for_log_reader=for_log_reader)
    return tuple(quotes.mask(view, task, line) for line in lines)


def masked_message(view: StoreView, task_id: str, error: SwarmError) -> str:
    """Return an error's message, masked if it quotes the output of a command that ran in the task."""
    outcome, separator, output = error.message.partition(": ")
    if error.reason is not Reason.COMMAND_FAILED or not output:
        return error.message
    task = view.get(TASKS, task_id)
    if task is None:
        return outcome + separator + HIDDEN
    service = view.get(SERVICES, task.service_id)
    if service is not None:  # the commands that run in a loader are those of the service that it was copied from
        service = next(iter(view.find(SERVICES, "name", helped_name(service.name))), None)
    if service is not None and (backup := service.spec.backup) is not None:
        lines = _command_lines(backup.dump_command, backup.restore_command)
        output = ValueMasker(password for line in lines for password in find_passwords(line)).mask(output)
    return outcome + separator + QuoteMasker().mask(view, task, output)


def _read_values(view: StoreView, version_id: str, *, for_log_reader: bool) -> _Values | None:
    version = view.get(SERVICE_VERSIONS, version_id)
    if version is None:
        return None
    container = version.task.container
    values = []
    for reference in (secret for secret in container.secrets if not secret.archive_part):
        if (data := read_secret(view, reference.payload)) is None:
            return None
        values.append(data.decode(errors="replace"))
    sent: list[list[str] | None] = []
    if not for_log_reader:
        if any(read_secret(view, part.payload) is None for part, *_ in archives(container).values()):
            return None
        sent = list(_read_archives(view, container))
    configs = b"\n".join(_read_config(view, reference.payload) for reference in container.configs)
    checks = (
        check.test for check in (container.healthcheck, container.readiness, container.primary) if check is not None
    )
    commands = _command_lines((*container.command, *container.args), *checks)
    texts = (*commands, configs[:_MAX_ARCHIVED_BYTES].decode(errors="replace"))
    values += (text for archive in sent for text in archive or ())
    values += (password for text in texts for password in find_passwords(text))
    masker = ValueMasker(values, (entry for entry in container.env if not (for_log_reader and is_plain_path(entry))))
    return _Values(masker, None not in sent and len(configs) <= _MAX_ARCHIVED_BYTES and b"\0" not in configs)


def _read_archives(view: StoreView, container: ContainerSpec) -> Iterator[list[str] | None]:
    """Yield the texts of each uploaded archive, or None if it is gone, has a binary file, or is too large to read."""
    capacity_bytes = _MAX_ARCHIVED_BYTES
    for part, *others in archives(container).values():
        data = None if others else read_secret(view, part.payload)
        entries = [] if data is None else _small_archive(data, capacity_bytes)
        capacity_bytes -= content_bytes(entries)
        texts = [entry.data.decode(errors="replace") for entry in entries]
        is_binary = any("\0" in text for text in texts)
        yield texts if entries and not is_binary else None  # even an empty directory has an entry


def _read_config(view: StoreView, payload: str) -> bytes:
    config, former = view.get(CONFIGS, split_payload_id(payload)[0]), view.get(PAYLOADS, payload)
    return former.data if former is not None else config.spec.data if config is not None else b""


def _command_lines(*commands: tuple[str, ...]) -> Iterator[str]:
    for words in commands:
        lines = (shlex.join(words), *(word for word in words if " " in word))  # such a word may be a shell's script
        yield from (f"$ {line}" for line in lines)  # the first word is a program, not the name of a setting


def _small_archive(data: bytes, max_bytes: int) -> list[TreeEntry]:
    try:
        return unpack_tree([data], max_bytes)
    except SwarmError:  # too large or malformed; no task can have the files of a malformed archive
        return []


def read_secret(view: StoreView, payload: str) -> bytes | None:
    """Return the data of a secret's version, or None if it is not stored."""
    secret, former = view.get(SECRETS, split_payload_id(payload)[0]), view.get(PAYLOADS, payload)
    sealed = secret.spec.data if secret is not None and secret.payload == payload else former and former.data
    return sealing.unseal(get_cluster(view).data_key, payload, sealed) if sealed else None
