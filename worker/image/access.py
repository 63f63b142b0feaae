"""Access control for private images, which are those pulled with a service's credentials. Pure.

A label on the image's containerd records lists the stacks that may run it. An image without this label, such as one
that an admin pulled, built or loaded, is open to every stack.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final, NamedTuple

STACKS_LABEL: Final = "swarmpy.allowed-stacks"
_MAX_STACKS: Final = 50
"""The maximum number of stacks in an image's access label, since containerd limits a label to 4 KiB.

A stack that is dropped from the label must prove its access at the registry again.
"""


class ImageUser(NamedTuple):
    """The stack of the task that needs an image; empty if the task has no stack.

    If `is_restricted` is set, the stack may not use a private image just because another stack has pulled it.
    """

    stack: str = ""
    is_restricted: bool = False


ANY_USER: Final = ImageUser()


def is_allowed(labels: Mapping[str, str], stack: str) -> bool:
    return STACKS_LABEL not in labels or _entry(stack) in labels[STACKS_LABEL].split(",")


def with_stack(labels: Mapping[str, str], stack: str) -> dict[str, str]:
    """Return a record's labels with a stack added to those that may run the image."""
    entries = dict.fromkeys((*filter(None, labels.get(STACKS_LABEL, "").split(",")), _entry(stack)))
    return {**labels, STACKS_LABEL: ",".join(list(entries)[-_MAX_STACKS:])}


def for_new_content(labels: Mapping[str, str], private_to: str | None) -> dict[str, str]:
    """Return the labels for an image record whose name now points to a different image.

    `private_to` is the stack whose credentials pulled the new image, or None if the image is open to all stacks.
    """
    kept = {key: value for key, value in labels.items() if key != STACKS_LABEL}
    return kept if private_to is None else with_stack(kept, private_to)


def _entry(stack: str) -> str:
    """Return a stack's entry in the label. It is a digest, since the name may be empty or long, or contain commas."""
    return hashlib.sha256(stack.encode()).hexdigest()[:32]
