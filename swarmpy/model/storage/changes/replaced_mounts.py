"""The mounts that a new spec replaces with other storage, and the edit that keeps each. Pure.

Whether the old storage has data, and the new storage has none, is for the caller to find out.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePosixPath

from msgspec.structs import replace

from swarmpy.model.old_formats import legacy_volumes
from swarmpy.model.spec.payloads import archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.storage.changes.renames import is_per_service
from swarmpy.model.storage.engines import is_scratch
from swarmpy.model.storage.image_volumes import image_volume_name
from swarmpy.model.storage.mount_records import (
    MountRecord,
    Origin,
    Sharing,
    describe_mount,
    has_disposable_data,
    mounts_of,
)
from swarmpy.model.storage.sent_directories import merged_volumes
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL


@dataclass(frozen=True, slots=True)
class Storage:
    """What a spec has at `target`: a mount, or sent files if `mount` is None. `field` is its path in the spec."""

    target: str
    mount: Mount | None
    read_only: bool
    field: str
    identity: tuple[object, ...] = ()  # equal for mounts that show the same files

    @property
    def is_from_project(self) -> bool:
        """Whether the stack file has a path of the project here, whose meaning depends on where that file is."""
        return self.mount is None or PROJECT_PATH_LABEL in self.mount.labels


def storage_by_target(spec: ServiceSpec, service_id: str = "") -> dict[str, Storage]:
    """Return a spec's mounts and sent files. An anonymous volume has the name of its image volume.

    Files that are merged into a volume count as that volume.
    """
    container, found = spec.task.container, {}
    for number, record in enumerate(mounts_of(spec.task).all):
        target, mount = record.target, record.mount
        if record.origin is Origin.ANONYMOUS:
            stack = spec.labels.get(STACK_LABEL, "")
            mount = replace(mount, source=image_volume_name(spec, target, service_id), labels={STACK_LABEL: stack})
        field = f"task.container.mounts[{number}]"
        found[target] = Storage(target, mount, mount.read_only, field, _identity(spec, describe_mount(mount)))
    for target, parts in archives(container).items():
        field = f"task.container.secrets[{container.secrets.index(parts[0])}]"
        if target not in merged_volumes(container):
            found[target] = Storage(target, None, target not in writable_archives(container), field)
    return found


def replaced_mounts(before: ServiceSpec, spec: ServiceSpec, service_id: str = "") -> Iterator[tuple[Mount, Storage]]:
    """Yield each volume or directory of `before` in whose place `spec` has other storage, unless that is deliberate.

    Mounting it at another path, or removing its line, is deliberate. So is everything in `_is_deliberate`.
    """
    if has_disposable_data(before) or has_disposable_data(spec):
        return
    earlier, storage = storage_by_target(before, service_id), storage_by_target(spec, service_id)
    unchanged = {path for path, new in storage.items() if path in earlier and earlier[path].identity == new.identity}
    changed = {path: new for path, new in storage.items() if path not in unchanged}
    moved = {new.identity for new in changed.values()}
    for old in mounts_of(before.task).all:
        target = PurePosixPath(old.target)
        covering = next((path for path in map(str, (target, *target.parents)) if path in storage), "")
        new = changed.get(covering)
        if new is None or old.sharing is Sharing.TASK or _identity(before, old) in moved:
            continue
        # Readers and jobs follow the service that owns the data, except when a moved file changes what they mount.
        is_follower = bool(old.volume) and new.is_from_project
        is_owner = old.is_written and not before.mode.kind.is_job
        if (is_owner or is_follower) and not _is_deliberate(before, old, new):
            yield old.mount, new


def _is_deliberate(before: ServiceSpec, old: MountRecord, new: Storage) -> bool:
    if new.mount is None:
        is_undeclared = PROJECT_PATH_LABEL in old.mount.labels or old.mount in legacy_volumes(before).values()
        return new.read_only and old.is_written and (old.origin is Origin.NODE or is_undeclared)
    if not (record := describe_mount(new.mount)).volume or record.path:
        return is_scratch(new.target)
    if new.mount.source == old.volume and not is_per_service(old.mount):
        return not new.is_from_project  # the file names another subpath
    is_own = new.mount.source.startswith(f"{before.labels.get(STACK_LABEL)}_") and STACK_LABEL in new.mount.labels
    is_own |= STACK_LABEL not in before.labels  # outside a stack, no volume is declared as external
    return not is_own or bool(new.mount.driver or new.mount.driver_options)


def _identity(spec: ServiceSpec, record: MountRecord) -> tuple[object, ...]:
    owner = spec.name if is_per_service(record.mount) else ""
    return record.volume, record.path, record.mount.options.get("subpath", ""), owner


def keeping_edit(stack: str, mount: Mount) -> str:
    """Return the edit with which a stack file in any directory gets this mount of a volume or a node's directory.

    Without a stack, return the flag of `service update` instead.
    """
    if not stack:
        subpath = mount.options.get("subpath")
        fields = f"type={enum_name(mount.type)},src={mount.source},dst={mount.target}"
        flag = f"--mount-add {shlex.quote(fields + (f',volume-subpath={subpath}' if subpath else ''))}"
        return f"use `{flag}`{', with its earlier driver and options' if mount.driver or mount.driver_options else ''}"
    record = describe_mount(mount)
    key = "-".join(re.findall(r"\w+", mount.source.removeprefix(f"{stack}_"))) if record.volume else mount.source
    entry = f"{key}:{mount.target}{':ro' if mount.read_only else ''}"
    if not record.volume:
        return f"write `- {entry}`"
    if subpath := mount.options.get("subpath"):
        keys = f"source: {key}, target: {mount.target}{', read_only: true' if mount.read_only else ''}"
        entry = f"{{type: volume, {keys}, volume: {{subpath: '{subpath}'}}}}"
    name = f"'{mount.source}'" if "{{" in mount.source else mount.source
    declaration, driver = f"name: {name}", ""
    if record.path:  # other options may contain a password
        declaration += f", driver_opts: {json.dumps(mount.driver_options, sort_keys=True)}"
    elif mount.driver or mount.driver_options:
        driver = ", with its earlier driver and options"
    return f"write `- {entry}`, and `{key}: {{{declaration}}}` in the top-level `volumes:`{driver}"
