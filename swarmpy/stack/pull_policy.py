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
from swarmpy.registry.platforms import Platform, normalize_platform
from swarmpy.registry.reference import DEFAULT_DOMAIN, OFFICIAL, parse_reference

_PERIODIC: Final = re.compile(r"daily|weekly|refresh|every_(\d+[wdhms])+")


class PullPolicy(enum.Enum):
    DEFAULT = enum.auto()
    ALWAYS = enum.auto()
    MISSING = enum.auto()


def parse_pull_policy(word: str) -> PullPolicy:
    """Parse Compose's `pull_policy`. Only a deploy checks a tag, so a period counts as `always`.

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
    wanted = {(one.os, one.architecture) for one in platforms}

    def is_wanted(text: str) -> bool:
        os, _, rest = text.partition("/")
        platform = normalize_platform(os, rest.partition("/")[0])
        return (platform.os, platform.architecture) in wanted

    before, after = ({entry for entry in index.items() if is_wanted(entry[1])} for index in (old, new))
    return bool(before) and before == after
