"""The order of version numbers, such as those of releases."""

import functools
import re
from typing import Final

from swarmpy.model.features import LAST_RELEASE

_PRE_RELEASE_RANKS: Final = {"dev": -4, "a": -3, "b": -2, "rc": -1}


def version_key(version: str) -> tuple[int, ...]:
    """Return a key that orders versions by their numbers, with pre-releases first: 0.5.0rc1, 0.5.0, 0.5.0.post1."""
    parts = re.findall(r"[0-9]+|[a-z]+", version)
    return (*(int(part) if part.isdigit() else _PRE_RELEASE_RANKS.get(part, 0) for part in parts), 0)


@functools.lru_cache(maxsize=64)  # the scheduler asks for every node
def is_outdated_release(version: str) -> bool:
    """Return whether a release is too old to run in a swarm with this one."""
    return version_key(version) < version_key(LAST_RELEASE)
