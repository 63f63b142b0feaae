"""The pull policy: whether a deploy updates a service when its image tag points to a new image. Pure.

Pipelines push to `app:latest` and expect the next deploy to run it. But `wiki:latest` moves whenever its publisher
releases, and a deploy of another service would then migrate the wiki's data. A name does not tell the two apart, so a
service with data keeps its image until someone asks for a new one, as under Compose.

The services that name one tag are one program, such as a server and its workers, and stay or move together.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.registry.platforms import Platform, compatible_platforms, normalize_platform
from swarmpy.registry.reference import is_from_tag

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


def keeps_digest(spec: ServiceSpec, policy: PullPolicy, peers: Collection[PullPolicy] = (), *, has_data: bool) -> bool:
    """Return whether a deploy keeps a service's current image digest if the file still names the same image.

    Args:
        peers: the `effective_policy` of the stack's services that name the same tag.
        has_data: one of those services has data.
    """
    if (own := effective_policy(spec, policy)) is not PullPolicy.DEFAULT:
        return own is PullPolicy.MISSING
    return PullPolicy.MISSING in peers or (has_data and PullPolicy.ALWAYS not in peers)


def effective_policy(spec: ServiceSpec, policy: PullPolicy) -> PullPolicy:
    """Return the policy that a service's file states or implies. A `build` shows that the image is the user's own."""
    is_built = spec.omitted is not None and spec.omitted.is_image_built
    return PullPolicy.ALWAYS if is_built and policy is PullPolicy.DEFAULT else policy


def has_followed(tag: str, history: Sequence[HistoryEntry]) -> bool:
    """Return whether a service's history, newest first, has a move to another digest of a tag that no one asked for."""
    for later, earlier in pairwise(history):
        images = {entry.spec.task.container.image for entry in (earlier, later)}
        is_move = len(images) > 1 and all("@" in image and is_from_tag(image, tag) for image in images)
        if is_move and not (later.restored_from or later.spec.file_defaults.is_image_held):
            return True
    return False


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
