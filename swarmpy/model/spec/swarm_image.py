"""Swarm images: images that are uploaded to the swarm and kept by its nodes, without a registry.

A spec names one as `swarmpy.internal/STACK/NAME@sha256:...`. The domain is reserved, and is never looked up.
"""

import re
from collections.abc import Iterable
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.util.digest import hex_digest

DOMAIN: Final = "swarmpy.internal"
COPIES: Final = 2
"""The number of nodes that hold each image."""
DEFAULT_QUOTA_BYTES: Final = 10 * 1024**3
"""The default limit on the size of a stack's images when a deployer uploads them. A grant may set another quota."""
MAX_NAME_LENGTH: Final = 100

_COMPONENT: Final = re.compile(r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*", re.ASCII)


class ImageBlob(Model, frozen=True):
    """An index, manifest, config or layer. Only layers have a `diff_id`, the digest of their uncompressed archive.

    `content_digest` is the uploader's own digest of a layer's files. The swarm only stores it.
    """

    digest: str
    size_bytes: int = 0
    media_type: str = ""
    diff_id: str = ""
    content_digest: str = ""


class SwarmImage(Model, frozen=True):
    """A stored image. Its `id` is the reference that specs use.

    Attributes:
        blobs: all of the image's blobs, starting with the manifest or index that `id` names.
        fingerprint: the uploader's own digest of the image. The swarm only stores it.
        pushed_at: when its latest upload was committed; 0 until the first one is.
        upload_node: the node that receives an unfinished upload.
        holders: the nodes that have a verified copy, whether or not they are up.
        new_holder: the node that is fetching a copy.
        problem: why the latest attempt to add a holder failed.
        expires_at: when it is removed; 0 while a service uses it.
    """

    id: str
    version: int = 0
    stack: str = ""
    name: str = ""
    blobs: tuple[ImageBlob, ...] = ()
    platforms: tuple[str, ...] = ()
    fingerprint: str = ""
    created_at: float = 0.0
    pushed_at: float = 0.0
    upload_node: str = ""
    holders: tuple[str, ...] = ()
    new_holder: str = ""
    problem: str = ""
    expires_at: float = 0.0

    @property
    def digest(self) -> str:
        return self.id.partition("@")[2]

    @property
    def is_complete(self) -> bool:
        """Whether a node has received the whole image, so that other nodes may copy it."""
        return bool(self.pushed_at)

    @property
    def is_verified(self) -> bool:
        """Whether a node has checked the layers against their diff IDs.

        A whole image is verified as soon as it is complete. A partial upload (`is_part`) can already be copied to other
        nodes while it is being checked.
        """
        return self.is_complete and not (self.is_part and self.upload_node)

    @property
    def is_part(self) -> bool:
        """Whether this is only the first layers of an image that is being uploaded, without a manifest.

        Nodes check and copy a part like an image, but no spec may name it.
        """
        return bool(self.blobs and self.blobs[0].diff_id)

    @property
    def layers(self) -> tuple[ImageBlob, ...]:
        return tuple(blob for blob in self.blobs if blob.diff_id)

    @property
    def size_bytes(self) -> int:
        return stored_bytes([self])


class SwarmImageStatus(Model, frozen=True):
    """A swarm image with the names of the nodes that hold a copy, and the names of those nodes that are up.

    `users` are the services that run it, and `earlier_users` those that need it only to return to an earlier version.
    """

    image: SwarmImage
    holders: tuple[str, ...] = ()
    ready_holders: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    earlier_users: tuple[str, ...] = ()

    @property
    def is_available(self) -> bool:
        return bool(self.ready_holders)


def stored_bytes(images: Iterable[SwarmImage]) -> int:
    """Return the total size of the images, counting each shared layer only once."""
    return sum(size for _, size in {(blob.digest, blob.size_bytes) for image in images for blob in image.blobs})


def is_swarm_image(reference: str) -> bool:
    """Return whether a reference is in the reserved domain, in any spelling and with any port."""
    domain, slash, _ = reference.partition("/")
    return bool(slash) and domain.partition(":")[0].lower() == DOMAIN


def image_name(text: str) -> str:
    """Return a valid image name that resembles a text, such as a service's name. A valid one is unchanged."""
    if _is_component(text):
        return text
    return "-".join((*re.findall("[a-z0-9]+", text.lower()[:60]), hex_digest(text)[:12]))


def repository(stack: str, name: str) -> str:
    """Return the reference of a stack's image, without the digest. Raises INVALID_ARGUMENT for a bad name."""
    if not _is_component(name):
        raise invalid(
            f"invalid image name {name[:MAX_NAME_LENGTH]!r}: use up to {MAX_NAME_LENGTH} lowercase letters and digits, "
            "with dots, dashes or underscores between them"
        )
    return f"{_namespace(stack)}/{name}"


def belongs_to(reference: str, stack: str) -> bool:
    """Return whether a reference names an image of this stack."""
    return reference.rpartition("/")[0] == _namespace(stack)


def _namespace(stack: str) -> str:
    """Return the prefix of a stack's image references.

    A stack name that is not valid in a reference, such as `Shop`, is converted and put under `stack/`. The extra path
    component keeps it from colliding with a stack whose name is valid.
    """
    if not stack:
        return DOMAIN
    return f"{DOMAIN}/{stack}" if _is_component(stack) else f"{DOMAIN}/stack/{image_name(stack)}"


def _is_component(text: str) -> bool:
    return len(text) <= MAX_NAME_LENGTH and _COMPONENT.fullmatch(text) is not None
