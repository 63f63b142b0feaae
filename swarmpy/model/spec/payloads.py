"""The common part of secrets and configs: their fields, their data versions, and the paths at which tasks see them."""

import posixpath
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, ServiceSpec

SECRETS_DIR: Final = "/run/secrets"
CONFIGS_DIR: Final = "/"
"""The base directories of relative secret and config targets."""

ARCHIVE_LABEL: Final = "swarmpy.files"
"""The label of a secret that holds a part of an uploaded file or directory.

Its value is the path of that file or directory, relative to the stack file.
"""

READ_ONLY_ARCHIVE: Final = 0o444
WRITABLE_ARCHIVE: Final = 0o644
"""The file mode that marks an uploaded file or directory as writable."""
_DIGEST_LENGTH: Final = 8


class DataSpec(Model, frozen=True):
    """The user-defined part of a secret or config. `data` is arbitrary bytes.

    If `template_driver` is set, placeholders in the data are expanded for each task.
    """

    name: str = ""
    labels: dict[str, str] = {}
    data: bytes = b""
    template_driver: str = ""


class DataObject(Model, frozen=True):
    """A stored secret or config, written by the API. `number` is the data's current version, counted from 1."""

    id: str
    spec: DataSpec = DataSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    number: int = 1

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def payload(self) -> str:
        """The id of the current version of its data."""
        return payload_id(self.id, self.number)


class Payload(Model, frozen=True):
    """An earlier version of a secret's or config's data, kept while a service uses it or may roll back to it.

    The API writes it and the reaper deletes it.
    """

    id: str
    data: bytes = b""
    version: int = 0


def payload_id(object_id: str, number: int) -> str:
    """Return the id of a version of a secret's or config's data; versions count from 1."""
    return f"{object_id}.{number}"


def split_payload_id(text: str) -> tuple[str, str]:
    """Return the object's id and the version number in a `payload_id`. Both are empty for an empty id."""
    object_id, _, number = text.rpartition(".")
    return object_id, number


def target_path(reference: FileReference, directory: str) -> str:
    """Return the absolute path of a secret or config in a task. `directory` is `SECRETS_DIR` or `CONFIGS_DIR`."""
    # normpath preserves two leading slashes.
    return "/" + posixpath.normpath(posixpath.join(directory, reference.target or reference.source)).lstrip("/")


def unpinned(reference: FileReference) -> FileReference:
    """Return a reference that resolves to the newest version. A part of an uploaded archive stays pinned."""
    return reference if reference.archive_part else replace(reference, payload="", is_template=False)


def with_secret_versions(spec: ServiceSpec, versions: Iterable[FileReference]) -> ServiceSpec:
    """Return the spec with each of its secrets at the version that `versions` has last for it, if any.

    The parts of an uploaded archive keep their versions, since they hold the project's files.
    """
    chosen = {split_payload_id(version.payload)[0]: version for version in versions}
    secrets = tuple(
        replace(secret, payload=version.payload, is_template=version.is_template)
        if not secret.archive_part and (version := chosen.get(split_payload_id(secret.payload)[0]))
        else secret
        for secret in spec.task.container.secrets
    )
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, secrets=secrets)))


def archives(container: ContainerSpec) -> dict[str, list[FileReference]]:
    """Return the secrets that hold each uploaded file or directory, in order, by its absolute path in the task."""
    found: dict[str, list[FileReference]] = {}
    for part in sorted(
        (secret for secret in container.secrets if secret.archive_part), key=lambda reference: reference.archive_part
    ):
        found.setdefault(target_path(part, SECRETS_DIR), []).append(part)
    return found


def writable_archives(container: ContainerSpec) -> list[str]:
    """Return the paths of the uploaded files and directories of which each task gets a writable copy."""
    return [target for target, parts in archives(container).items() if parts[0].mode == WRITABLE_ARCHIVE]


def file_references(container: ContainerSpec) -> list[tuple[str, FileReference]]:
    """Return all secrets and configs of a task, each with the noun for its kind."""
    return [
        *(("secret", secret) for secret in container.secrets),
        *(("config", config) for config in container.configs),
    ]


def mounted_files(container: ContainerSpec) -> tuple[tuple[str, FileReference], ...]:
    """Return the secrets and configs that a task gets as files, each with its absolute path there."""
    secrets = tuple(secret for secret in container.secrets if not variable_name(secret))
    sources = ((SECRETS_DIR, secrets), (CONFIGS_DIR, container.configs))
    return tuple(
        (target_path(reference, directory), reference) for directory, references in sources for reference in references
    )


def archive_digest(stack: str, path: str, hidden: Iterable[str], *, read_only: bool) -> str:
    """Return the digest in the names of the secrets that hold a mount's uploaded files.

    Args:
        path: the mount's source, relative to the stack file.
        hidden: the paths below it that other mounts cover.
        read_only: the mount has `:ro`.
    """
    return sha256(repr((stack, path, read_only, sorted(hidden))).encode()).hexdigest()[:_DIGEST_LENGTH]
