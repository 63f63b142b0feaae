"""The rules for changing the project's files in a directory that tasks also write to. Pure.

All tasks on a node see one directory, so it has one version of the project's files. These rules say which. Here `web`
and `worker` mount `.:/app`, and deploy 7 changes a file and fails:

    event                   web          worker       the directory gets the files of
    before the deploy       6            6            deploy 6
    web is updated          7            6            deploy 7; a restart of worker does not merge its own back
    worker is updated       7            7            deploy 7
    worker is rolled back   7            7, undone    deploy 7, since web still has it
    web is rolled back      7, undone    7, undone    deploy 6; the tasks that run are restarted
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarmpy.errors import precondition
from swarmpy.model.spec.payloads import archives
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.storage.sent_directories import SentDirectory, common_part_name, is_within
from swarmpy.model.workload.service import Service


class MountedFiles(NamedTuple):
    """The files that one mount of a service brings to a volume."""

    directory: SentDirectory
    archive: str
    payloads: tuple[str, ...]

    def overlaps(self, other: MountedFiles) -> bool:
        own, others = self.directory, other.directory
        return own.root == others.root and (is_within(own.path, others.path) or is_within(others.path, own.path))

    def yields_to(self, other: MountedFiles) -> bool:
        """Return whether a merge of these files would undo newer ones that another mount still has."""
        own, others = self.directory, other.directory
        is_newer = (others.deploy, not others.is_undone) > (own.deploy, not own.is_undone)
        # Two archives of one directory may differ without either being older, as `./site` and `./site/public` do.
        is_comparable = self.archive == other.archive or own.deploy == others.deploy > 0
        return is_newer and is_comparable and self.payloads != other.payloads and self.overlaps(other)


def mounted_files_of(task: TaskSpec, directories: Iterable[SentDirectory]) -> Iterator[MountedFiles]:
    """Yield the files that a task template has at the targets of those directories that a volume keeps."""
    sent = archives(task.container)
    for directory in directories:
        if directory.root and (parts := sent.get(directory.target)):
            yield MountedFiles(directory, common_part_name(parts), tuple(part.payload for part in parts))


def changed_directories(service: Service, spec: ServiceSpec) -> list[MountedFiles]:
    """Return the files that `spec` would merge into the service's data in place of the present ones.

    A mount that gets `:ro` is no longer data, so it is left out.
    """
    held = [directory for directory in service.sent_directories if directory.is_held]
    present, sent = list(mounted_files_of(service.spec.task, held)), archives(spec.task.container)
    modes = {target: parts[0].mode for target, parts in archives(service.spec.task.container).items()}
    return [
        files
        for files in mounted_files_of(spec.task, held)
        if files not in present and sent[files.directory.target][0].mode == modes.get(files.directory.target)
    ]


def check_file_changes(service: Service, spec: ServiceSpec, *, is_upgrading: bool) -> None:
    """Raise FAILED_PRECONDITION if an update's files cannot be merged in place, or could not be taken back."""
    for directory in (files.directory for files in changed_directories(service, spec)):
        read_only = f"if no task writes there, add `:ro` to every mount of {directory.root}"
        if spec.release.has_canary:
            raise precondition(
                f"service {service.name}: a canary cannot have its own files in {directory.path}, which the old tasks "
                f"use too: {read_only}; otherwise remove the canary"
            )
        if is_upgrading:  # COMPAT(0.11.0): 0.9.0 would drop the order of the files
            raise precondition(
                f"service {service.name}: the files in {directory.path} cannot change during an upgrade: "
                f"{read_only}; otherwise finish the upgrade first, with `swarmpy swarm upgrade --finalize`"
            )
