"""The prediction of the volumes that the leader adds for a stack's writable project directories. Pure.

Those volumes are in no spec, so the checks and the table of a deploy use `StackService.mounted_spec`.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.compose.refusals import locate
from swarmpy.errors import Problem, SwarmError
from swarmpy.model.deploys.replaced_mounts import storage_by_target
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.storage.sent_directories import (
    ROOT_LABEL,
    SentDirectory,
    is_held_for_backups,
    with_root,
    with_sent_volumes,
)
from swarmpy.model.workload.project_files import changed_directories, check_file_changes

if TYPE_CHECKING:
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.packing.bind_mounts import BindMount
    from swarmpy.deploy.packing.uploads import Upload
    from swarmpy.model.workload.service import Service


def with_sent_directories(
    services: Sequence[StackService], built: Sequence[tuple[BindMount, Upload]], existing: Sequence[Service]
) -> list[StackService]:
    """Return the services with the records that the leader will keep of their uploads. `built` has writers first."""
    deployed = {service.name: service.sent_directories for service in existing}
    specs = {service.spec.name: service.spec for service in services}
    predicted: defaultdict[str, list[SentDirectory]] = defaultdict(list)
    for bind, upload in built:
        name, read_only = bind.service.spec.name, bind.mount.read_only
        # A reader has a volume only if a writer remains after the deploy.
        earlier = (own for other, own in deployed.items() if not (read_only and other in specs))
        stack = [known for own in (*earlier, *predicted.values()) for known in own]
        directory = SentDirectory(bind.target, upload.labels[ARCHIVE_LABEL], read_only=read_only)
        directory = with_root(directory, upload.labels.get(ROOT_LABEL, ""), deployed.get(name, ()), stack)
        same = (old for old in deployed.get(name, ()) if (old.target, old.root) == (directory.target, directory.root))
        known = next(same, replace(directory, is_held=upload.files.is_directory))
        is_held = bool(directory.root) and (known.is_held or is_held_for_backups(specs[name], directory))
        predicted[name].append(replace(directory, is_held=is_held, written=known.written))
    return [dataclasses.replace(service, sent_directories=tuple(predicted[service.spec.name])) for service in services]


def with_mounted_specs(existing: Sequence[Service]) -> list[Service]:
    """Return deployed services as if their specs declared the volumes of their writable project directories."""
    tasks = (with_sent_volumes(service.spec.task, service.stack, service.sent_directories) for service in existing)
    return [
        replace(service, spec=replace(service.spec, task=task), sent_directories=())
        for service, task in zip(existing, tasks, strict=True)
    ]


def find_refused_file_changes(
    services: Sequence[StackService], existing: Sequence[Service], *, is_upgrading: bool
) -> Iterator[StackDiagnostic]:
    """Yield the managers' refusal of each change to the files in a service's data. The specs must have payloads."""
    deployed = {service.name: service for service in existing}
    for service in (service for service in services if service.spec.name in deployed):
        before = deployed[service.spec.name]
        try:
            check_file_changes(before, service.spec, is_upgrading=is_upgrading)
        except SwarmError as error:
            target = changed_directories(before, service.spec)[0].directory.target
            yield from locate(service, [Problem(storage_by_target(service.spec)[target].field, error.message)])
