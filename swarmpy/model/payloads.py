"""Data versions of secrets and configs, and the paths at which tasks see them."""

from __future__ import annotations

import posixpath
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.spec import ContainerSpec, FileReference

SECRETS: Final = "/run/secrets"
CONFIGS: Final = "/"
"""The base directories of relative secret and config targets."""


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


def path_of(reference: FileReference, directory: str) -> str:
    """Return the absolute path of a secret or config in a task. `directory` is `SECRETS` or `CONFIGS`."""
    # normpath preserves two leading slashes.
    return "/" + posixpath.normpath(posixpath.join(directory, reference.target or reference.source)).lstrip("/")


def files_of(container: ContainerSpec) -> tuple[tuple[str, FileReference], ...]:
    """Return all secrets and configs of a task, each with its absolute path there."""
    of_both = ((SECRETS, container.secrets), (CONFIGS, container.configs))
    return tuple((path_of(one, directory), one) for directory, references in of_both for one in references)
