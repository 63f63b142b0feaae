"""The pull policy: whether a deploy updates a service when its image tag points to a new image. Pure.

Pipelines push to `app:latest` and expect the next deploy to run it. But `postgres:17` moves whenever its publisher
rebuilds it, and a deploy of the application would then restart or upgrade the database.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Mapping
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.storage.engines import is_official
from swarmpy.registry.platforms import Platform, compatible_platforms, normalize_platform

_PERIODIC: Final = re.compile(r"daily|weekly|refresh|every_(\d+[wdhms])+")


class PullPolicy(enum.Enum):
    DEFAULT = enum.auto()
    ALWAYS = enum.auto()
    MISSING = enum.auto()


def parse_pull_policy(word: str) -> PullPolicy:
    """Parse Compose's `pull_policy`. Values such as `daily` count as `always`, since only deploys check tags.

    Raises:
        SwarmError: INVALID_ARGUMENT for other values, including `build`.
    """
    if word == "always" or _PERIODIC.fullmatch(word):
        return PullPolicy.ALWAYS
    if word in ("missing", "if_not_present", "never"):
        return PullPolicy.MISSING
    if word:
        raise invalid("only `stack deploy --build` builds images" if word == "build" else "use always or missing")
    return PullPolicy.DEFAULT


def keeps_digest(image: str, policy: PullPolicy, *, has_data: bool) -> bool:
    """Return whether a deploy keeps a service's current image digest if the file still names the same image."""
    if policy is PullPolicy.DEFAULT:
        return has_data and is_official(image)
    return policy is PullPolicy.MISSING


def have_same_manifests(old: Mapping[str, str], new: Mapping[str, str], platforms: Collection[Platform]) -> bool:
    """Return whether two image indexes select the same manifests for the nodes' `platforms`; False if unknown.

    `old` and `new` map manifest digests to platforms. Nodes do not report their CPU's variant, so all variants of their
    architectures are compared.
    """
    before, after = ([_runnable_manifests(index, platform) for platform in platforms] for index in (old, new))
    return any(before) and before == after


def _runnable_manifests(index: Mapping[str, str], node: Platform) -> dict[str, str]:
    """Return an image index's entries for a node's architecture or, if there are none, for a compatible one."""

    def architecture(text: str) -> tuple[str, str]:
        os, _, rest = text.partition("/")
        platform = normalize_platform(os, rest.partition("/")[0])
        return platform.os, platform.architecture

    for runnable in compatible_platforms(node):
        wanted = (runnable.os, runnable.architecture)
        if entries := {digest: text for digest, text in index.items() if architecture(text) == wanted}:
            return entries
    return {}
