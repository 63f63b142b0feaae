"""The user-facing description of an image stored on a node."""

from __future__ import annotations

from typing import Final

from swarmpy.model.base import Model

NAMELESS: Final = "nameless"
"""The placeholder that, together with the digest, names an image that has no name.

Users need only the ID of such an image to use or remove it.
"""


class LocalImage(Model, frozen=True):
    """An image with all its names, in short form.

    `id` is the digest of its config; it is empty if the image is unusable, and `problem` then gives the reason.
    `size_bytes` is the unpacked size of the layers and `stored_bytes` their downloaded size. Times are Unix timestamps,
    0 if unknown.
    """

    id: str = ""
    digest: str = ""
    names: tuple[str, ...] = ()
    created_at: float = 0.0
    added_at: float = 0.0
    size_bytes: int = 0
    stored_bytes: int = 0
    platform: str = ""
    labels: dict[str, str] = {}
    used_by: tuple[str, ...] = ()
    problem: str = ""

    @property
    def tags(self) -> tuple[str, ...]:
        """The names that have a tag."""
        return tuple(name for name in self.names if "@" not in name)


class ImageLayer(Model, frozen=True):
    """An image layer. `diff_id` is the digest of its content, and `digest` is the digest of its stored blob.

    `media_type` is the media type of the blob.
    """

    diff_id: str = ""
    digest: str = ""
    size_bytes: int = 0
    stored_bytes: int = 0
    media_type: str = ""


class ImageDetail(Model, frozen=True):
    """An image with its raw config JSON, its layers (base layer first) and its storage driver."""

    image: LocalImage
    config: bytes = b""
    layers: tuple[ImageLayer, ...] = ()
    driver: str = ""


class RegisteredImage(Model, frozen=True):
    """A manifest or index in a registry. `reference` is the name with its digest.

    `platforms`, such as `linux/arm/v7`, `volumes`, the paths of its VOLUME instructions, and `manifests`, an index's
    platforms by digest, are filled in only on request. `database` summarizes the image's database settings (see
    `database_base`), and is filled in together with `volumes`.
    """

    reference: str
    digest: str = ""
    media_type: str = ""
    size_bytes: int = 0
    platforms: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    manifests: dict[str, str] = {}
    database: str = ""


class PullStep(Model, frozen=True):
    """The progress of one part of a pull. `digest` is empty for the image as a whole."""

    reference: str = ""
    digest: str = ""
    stage: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
