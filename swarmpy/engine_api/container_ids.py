"""Matching of Docker-style container IDs and ID prefixes."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from swarmpy.docker_json.identifiers import from_docker_id, to_docker_id
from swarmpy.model.spec.container import Container

__all__ = ["from_docker_id", "is_id_prefix", "match_prefix", "refers_to_task", "to_docker_id"]

_HEX: Final = re.compile(r"[0-9a-f]+")


def is_id_prefix(ref: str) -> bool:
    """Return whether `ref` could be a prefix of a Docker-style ID; otherwise it must be a name."""
    return _HEX.fullmatch(ref) is not None


def match_prefix(ref: str, own_ids: Iterable[str]) -> list[str]:
    """Return the swarmpy IDs whose Docker form starts with `ref`."""
    return [own_id for own_id in own_ids if to_docker_id(own_id).startswith(ref)]


def refers_to_task(ref: str, container: Container) -> bool:
    """Return whether `ref` refers to this container's task rather than to the container.

    `docker inspect` looks up a reference both as a container and as a task.
    """
    return bool(container.service_id) and container.id.startswith(ref)
