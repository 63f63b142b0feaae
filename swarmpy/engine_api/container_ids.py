"""Matching of Docker-style container IDs and ID prefixes."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from swarmpy.docker_names import to_docker, to_own
from swarmpy.model.container import Container

__all__ = ["begins", "may_begin_one", "means_task", "to_docker", "to_own"]

_DIGITS: Final = re.compile(r"[0-9a-f]+")


def may_begin_one(ref: str) -> bool:
    """Return whether `ref` could be a prefix of a Docker-style ID; otherwise it must be a name."""
    return _DIGITS.fullmatch(ref) is not None


def begins(ref: str, own_ids: Iterable[str]) -> list[str]:
    """Return the swarmpy IDs whose Docker form starts with `ref`."""
    return [own_id for own_id in own_ids if to_docker(own_id).startswith(ref)]


def means_task(ref: str, one: Container) -> bool:
    """Return whether `ref` refers to this container's task rather than the container; `docker inspect` tries both."""
    return bool(one.service_id) and one.id.startswith(ref)
