"""Whether a deploy gives a service the image that its tag has moved to. Pure.

Pipelines push to `app:latest` and expect the next deploy to run it. But `postgres:17` moves whenever its publisher
rebuilds it, and a deploy of the application would then restart or upgrade the database.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Mapping
from typing import Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.registry.platforms import Platform, compatible_platforms, normalize_platform
from swarmpy.registry.reference import DEFAULT_DOMAIN, OFFICIAL, parse_reference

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


def keeps_digest(image: str, policy: PullPolicy, *, has_data: bool, has_safe_defaults: bool) -> bool:
    """Return whether a service stays on its digest while the file names the same image."""
    if policy is PullPolicy.DEFAULT:
        return has_safe_defaults and has_data and is_official(image)
    return policy is PullPolicy.MISSING


def is_official(image: str) -> bool:
    try:
        name = parse_reference(image)
    except SwarmError:
        return False
    return name.domain == DEFAULT_DOMAIN and name.path.startswith(f"{OFFICIAL}/")


def have_same_manifests(old: Mapping[str, str], new: Mapping[str, str], platforms: Collection[Platform]) -> bool:
    """Return whether two indexes, as platforms by digest, give the nodes the same images. False if that is unknown.

    Nodes do not report their CPU's variant, so all variants of their architectures count.
    """
    before, after = ([_runnable_manifests(index, platform) for platform in platforms] for index in (old, new))
    return any(before) and before == after


def _runnable_manifests(index: Mapping[str, str], node: Platform) -> dict[str, str]:
    """Return an index's entries for a node's own architecture or, if there are none, for one that it also runs."""

    def architecture(text: str) -> tuple[str, str]:
        os, _, rest = text.partition("/")
        platform = normalize_platform(os, rest.partition("/")[0])
        return platform.os, platform.architecture

    for runnable in compatible_platforms(node):
        wanted = (runnable.os, runnable.architecture)
        if entries := {digest: text for digest, text in index.items() if architecture(text) == wanted}:
            return entries
    return {}
