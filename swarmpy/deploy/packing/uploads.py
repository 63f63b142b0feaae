"""The conversion of bind mounts to uploads: their files become secrets, which the services mount as archives."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.compose.configs_secrets import SECRET, StackConfigOrSecret
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.order import StackService
from swarmpy.deploy.packing.bind_mounts import BindMount, abbreviate, archive_name, slug, volume_edit
from swarmpy.deploy.packing.project_files import MountSource, MutableDataError, Project, SourceFiles, printable
from swarmpy.deploy.packing.project_volumes import (
    SHARED_LABEL,
    ProjectVolumePlan,
    is_for_init_scripts,
    path_below,
    shown_path,
)
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, READ_ONLY_ARCHIVE, WRITABLE_ARCHIVE
from swarmpy.model.spec.secret import MAX_SECRET_BYTES, SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, Mount, ServiceSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.changes.replaced_mounts import keeping_edit, storage_by_target
from swarmpy.model.storage.engines import DATABASE_SUFFIXES
from swarmpy.model.storage.sent_directories import ROOT_LABEL
from swarmpy.util.archive.file_tree import MAX_BYTES, MAX_ENTRIES, content_bytes, pack_tree
from swarmpy.util.units import human_bytes

_ADOPT: Final = "If Compose has this data on a node, change nothing, and add --adopt"


@dataclass(frozen=True)
class Upload:
    """The files of a bind mount, and the secrets that hold them. Mounts of the same files share one `Upload`."""

    name: str
    files: SourceFiles
    parts: Sequence[StackConfigOrSecret]
    labels: Mapping[str, str]


class UploadBuilder:
    """Packs the local files of a stack's bind mounts into archives, to be uploaded to the swarm.

    The methods do blocking I/O. They record problems in `found` instead of raising them.

    Args:
        deployed: the specs of the stack's deployed services, by name.
    """

    def __init__(
        self,
        stack: str,
        project: Project,
        services: Iterable[StackService],
        found: StackDiagnostics,
        deployed: Mapping[str, ServiceSpec],
        plan: ProjectVolumePlan,
    ) -> None:
        self._stack, self._project, self._found = stack, project, found
        self._deployed, self._plan = deployed, plan
        mounts = (mount for service in services for mount in service.spec.task.container.mounts)
        self._volumes = {mount.source.removeprefix(f"{stack}_") for mount in mounts}
        self._uploads: dict[str, Upload] = {}
        self._writable: dict[str, SourceFiles] = {}
        self._data_volumes: dict[str, str] = {}  # the suggested volume for each source that may be meant for data

    def build(self, binds: Iterable[BindMount]) -> list[tuple[BindMount, Upload]]:
        """Return each bind mount with its upload, leaving out the mounts that cannot be uploaded."""
        built = []
        # Handle writable mounts first. If a source is rejected because a service writes data to it, then read-only
        # mounts of the same source are rejected too.
        for bind in sorted(binds, key=lambda bind: (bind.mount.read_only, bind.source.count("/"))):
            try:
                built.append((bind, self._upload(bind)))
            except MutableDataError as error:
                self._found.error(bind.node, bind.path, self._data_message(bind, error.message))
            except SwarmError as error:
                self._found.error(bind.node, bind.path, f"cannot send {self._written(bind)}: {error.message}")
        self._check_limits("the stack", list({upload.name: (bind, upload) for bind, upload in built}.values()))
        for short in dict.fromkeys(bind.service.short for bind, _ in built):
            self._check_limits("the service", [(bind, upload) for bind, upload in built if bind.service.short == short])
        return built

    def _upload(self, bind: BindMount) -> Upload:
        if bind.mount.read_only and bind.source in self._data_volumes:
            raise MutableDataError("is written through another mount")
        relative = self._project.display(bind.source)
        name = archive_name(self._stack, bind, relative)
        if name not in self._uploads:
            files = self._read(bind)
            labels, summary = {STACK_LABEL: self._stack, ARCHIVE_LABEL: relative}, _summarize(relative, files)
            if bind.source in self._plan.shared:
                labels[SHARED_LABEL] = "true"
            if root := self._plan.shared.get(bind.source) or self._written_root(bind, files):
                labels[ROOT_LABEL] = self._project.display(root)
            specs = (
                SecretSpec(name=f"{name}.{part}", labels=labels, data=data)
                for part, data in pack_tree(files.entries, MAX_SECRET_BYTES).items()
            )
            parts = [
                StackConfigOrSecret(SECRET, spec.name, bind.path, bind.node, spec, archive=summary) for spec in specs
            ]
            self._uploads[name] = Upload(name, files, parts, labels)
        return self._uploads[name]

    def _read(self, bind: BindMount) -> SourceFiles:
        plan = self._plan
        if bind.source in plan.volumes and bind.source in plan.refusals:
            raise invalid(plan.refusals[bind.source])
        is_data = bind.source in plan.shared or bind.source in plan.volumes
        files = self._project.read(MountSource(Path(bind.source), bind.mount.read_only, bind.hidden, is_data))
        # The writer's upload has the shared directories too, so that they are created with its permissions.
        inner = () if bind.mount.read_only else filter(None, (shown_path(source, bind) for source in plan.shared))
        return files.with_directories(list(inner))

    def _written_root(self, bind: BindMount, files: SourceFiles) -> str:
        """Return the outermost path with which a mount shares what tasks write; empty if it needs no label for that.

        A directory that the outer upload lacks, such as one with keys that Git ignores, stays apart from it.
        """
        if bind.source in self._plan.volumes:
            return ""
        for source, outer in self._writable.items():
            inner = os.fsencode(path_below(bind.source, source))
            if bind.source == source or (files.is_directory and inner and any(e.path == inner for e in outer.entries)):
                return source
        if not bind.mount.read_only:
            self._writable[bind.source] = files
        return ""

    def _written(self, bind: BindMount) -> str:
        return printable(bind.relative_source) or self._project.display(bind.source)

    def _data_message(self, bind: BindMount, cause: str) -> str:
        written, source = self._written(bind), Path(bind.source)
        volume = self._suggest_volume(bind.source)
        problem = f"{written} {self._plan.refusals.get(bind.source, f'is on no node, and {cause}')}."
        deployed = self._deployed.get(bind.service.spec.name)
        old = storage_by_target(deployed).get(bind.target) if deployed else None
        if old is not None and old.mount is not None and old.mount.source not in ("", bind.mount.source):
            edit = keeping_edit(self._stack, old.mount)
            return f"{problem}\n    The service now mounts {old.mount.source} there: to keep that data, {edit}"
        if is_for_init_scripts(bind) and not source.exists():
            return problem
        if source.is_file() or (not source.exists() and source.name.endswith(DATABASE_SUFFIXES)):
            directory = f"/var/lib/{volume}"
            fix = (
                f"{volume_edit(bind, volume, directory)}, and have the service use {directory}/{printable(source.name)}"
            )
        else:
            fix = volume_edit(bind, volume)
        lines = [problem, f"To keep data there, write {fix}."]
        if not bind.mount.read_only:
            command = shlex.join(["swarmpy", "volume", "import", "--node", "NODE", f"{self._stack}_{volume}", written])
            lines += [f"A new volume is empty: fill it first with `{command}`."] if source.is_dir() else []
            if source.exists():
                lines.append(f"If the service only reads it, write {bind.edit(written, read_only=True)}.")
            else:
                lines.append("To send files, create them and add `:ro`.")
            lines += [] if self._deployed else [_ADOPT]
        return "\n    ".join(lines)

    def _suggest_volume(self, source: str) -> str:
        if source not in self._data_volumes:
            name = base = slug(self._project.display(source))
            for number in range(2, len(self._volumes) + 2):
                name = f"{base}{number}" if name in self._volumes else name
            self._data_volumes[source] = name
            self._volumes.add(name)
        return self._data_volumes[source]

    def _check_limits(self, owner: str, built: Sequence[tuple[BindMount, Upload]]) -> None:
        """If the mounts together exceed a limit, record an error at the position of the largest mount."""
        for measure, limit, describe in (
            (len, MAX_ENTRIES, "{} files".format),
            (content_bytes, MAX_BYTES, human_bytes),
        ):
            amounts = [measure(upload.files.entries) for _, upload in built]
            bind = built[amounts.index(max(amounts))][0] if built else None
            if bind is not None and sum(amounts) > limit and not self._found.has_error_at(bind.path):
                message = f"{owner} mounts {describe(sum(amounts))} of the project, and the limit is {describe(limit)}"
                self._found.error(bind.node, bind.path, f"{message}: mount less, or copy the files into the image")


def _summarize(relative: str, files: SourceFiles) -> str:
    if not files.is_directory:
        return relative
    count = sum(not stat.S_ISDIR(entry.mode) for entry in files.entries)
    return f"{relative} ({count} {'tracked ' if files.is_tracked else ''}file{'' if count == 1 else 's'})"


def upload_warnings(bind: BindMount, files: SourceFiles, relative: str) -> list[str]:
    """Return warnings about how an upload of the source `relative` differs from Compose's bind mount."""
    warnings = list(files.remarks)
    has_env_file = bind.service.node is not None and "env_file" in bind.service.node.mapping
    if ".env" in files.untracked and not has_env_file:  # it has passwords, so it must not be added to Git
        entry = bind.edit(f"{relative}/.env", f"{bind.target}/.env", read_only=True)
        warnings.append(f"is sent without .env: if the service reads that file, add {entry}")
    if missing := [printable(path) for path in files.untracked if path != ".env"]:
        warnings.append(
            f"is sent without {abbreviate(missing)}, which Git does not track: `git add` or mount what is needed"
        )
    return warnings


def ignored_files_note(bind: BindMount, files: SourceFiles, relative: str) -> str:
    """Return a note on the files that are not sent because Git ignores them. `relative` is the mount's source."""
    names = [printable(path.rstrip("/")) for path in files.ignored]
    entry = bind.edit(f"{relative}/{names[0]}", f"{bind.target}/{names[0]}", read_only=True)
    return f"is sent without {abbreviate(names)}, which Git ignores: to send such a path, add {entry}"


def with_uploads(service: StackService, built: Collection[tuple[BindMount, Upload]]) -> StackService:
    """Return the service with each uploaded bind mount replaced by the secrets that hold an archive of its files."""
    uploads = {bind.key: (bind, upload) for bind, upload in built if bind.service.short == service.short}
    if not uploads:
        return service
    container, prefix = service.spec.task.container, "task.container.mounts"
    source_keys = {field: key for field, key in service.source_keys.items() if not field.startswith(prefix)}
    mounts, secrets = list[Mount](), list(container.secrets)
    for number, mount in enumerate(container.mounts):
        key = service.source_keys[f"{prefix}[{number}]"]
        if key not in uploads or mount.type is MountType.VOLUME:  # the node merges an upload into a project volume
            source_keys |= _renamed(service.source_keys, f"{prefix}[{number}]", f"{prefix}[{len(mounts)}]")
            mounts.append(mount)
        if key not in uploads:
            continue
        bind, upload = uploads[key]
        mode = READ_ONLY_ARCHIVE if bind.mount.read_only else WRITABLE_ARCHIVE
        for part_number, part in enumerate(upload.parts, 1):
            source_keys[f"task.container.secrets[{len(secrets)}]"] = key
            secrets.append(FileReference(part.name, bind.target, mode=mode, archive_part=part_number))
    container = msgspec.structs.replace(container, mounts=tuple(mounts), secrets=tuple(secrets))
    spec = msgspec.structs.replace(service.spec, task=msgspec.structs.replace(service.spec.task, container=container))
    return replace(service, spec=spec, source_keys=source_keys)


def _renamed(source_keys: Mapping[str, str], old: str, new: str) -> dict[str, str]:
    return {new + field.removeprefix(old): key for field, key in source_keys.items() if field.startswith(old)}
