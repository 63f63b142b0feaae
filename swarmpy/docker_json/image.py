"""Docker's JSON documents for images, and helpers for image requests."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import ZERO_TIME, format_timestamp_or_zero
from swarmpy.errors import invalid, not_found
from swarmpy.model.spec.image import NAMELESS, ImageDetail, LocalImage, RegisteredImage
from swarmpy.registry.names import with_tag
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument

_CONFIG_DEFAULTS: Final[Mapping[str, object]] = {
    **dict.fromkeys(("Domainname", "Hostname", "Image", "User", "WorkingDir"), ""),
    **dict.fromkeys(("AttachStderr", "AttachStdin", "AttachStdout", "OpenStdin", "StdinOnce", "Tty"), False),
    **dict.fromkeys(("Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "Volumes"), None),
}
"""Fields of an image's `Config` that programs expect, with Docker's unset values."""
_EMPTY_MAP: Final = FreeFormMapping()
_NULLS: Final[Mapping[str, object]] = {
    **dict.fromkeys(("Cmd", "Entrypoint", "Env", "OnBuild", "Shell"), ()),
    **dict.fromkeys(("ExposedPorts", "Labels", "Volumes"), _EMPTY_MAP),
    "Healthcheck": None,
    "StopSignal": "",
}
"""The values that `--format` templates see for fields that an image does not set."""


def image_document(detail: ImageDetail) -> Document:
    """Return an image as `inspect` shows it: its stored configuration plus local metadata."""
    image, config = detail.image, json.loads(detail.config)
    return {
        "Id": image.id,
        "RepoTags": list(image.tags),
        "RepoDigests": _repo_digests(image),
        "Parent": "",
        "Comment": next((step.get("comment") or "" for step in reversed(config.get("history") or [])), ""),
        "Created": config.get("created") or ZERO_TIME,
        "DockerVersion": "",
        "Author": config.get("author") or "",
        "Architecture": config.get("architecture") or "",
        "Variant": config.get("variant") or "",
        "Os": config.get("os") or "",
        "Config": _config(config.get("config") or {}),
        "Size": image.size_bytes,
        "VirtualSize": image.size_bytes,
        "StoredSize": image.stored_bytes,
        "GraphDriver": {"Name": detail.driver, "Data": FreeFormMapping()},
        "RootFS": {"Type": "layers", "Layers": [layer.diff_id for layer in detail.layers]},
        "Containers": list(image.used_by),
        "Metadata": {"LastTagTime": format_timestamp_or_zero(image.added_at)},
    }


def _config(given: Document) -> Document:
    names = {name: FreeFormMapping(given[name]) for name in ("ExposedPorts", "Labels", "Volumes") if given.get(name)}
    return OmitEmptyDocument({**_CONFIG_DEFAULTS, **given, **names}, _NULLS)


def with_legacy_container_fields(document: Document) -> Document:
    """Add the legacy `Container` and `ContainerConfig` fields to an image document; the latter copies `Config`.

    Docker dropped them in API 1.45. But docker-compose 1, which uses the newest API version, reads volumes from there
    when it recreates a container, and Rust clients require both fields.
    """
    return {**document, "Container": "", "ContainerConfig": document["Config"]}


def added_between(found: Sequence[LocalImage], before: Iterable[str], since: Iterable[str]) -> Sequence[LocalImage]:
    """Return the images added to this node before all images in `before` and after all in `since`.

    Raises:
        SwarmError: NOT_FOUND, a referenced image does not exist.
    """
    until = min((_find_image(found, ref).added_at for ref in before), default=math.inf)
    after = max((_find_image(found, ref).added_at for ref in since), default=-math.inf)
    return [image for image in found if after < image.added_at < until]


def distribution_document(found: RegisteredImage) -> Document:
    """Return the distribution document of an image in a registry: its descriptor and platforms."""
    descriptor = {"mediaType": found.media_type, "digest": found.digest, "size": found.size_bytes}
    platforms = [
        dict(zip(("os", "architecture", "variant"), platform.split("/"), strict=False)) for platform in found.platforms
    ]
    return {"Descriptor": descriptor, "Platforms": platforms}


class _OciPlatform(msgspec.Struct):
    os: str
    architecture: str
    variant: str = ""


def parse_oci_platform(text: str) -> str:
    """Return `os/architecture[/variant]` for a JSON-encoded OCI platform; empty for none.

    Raises:
        SwarmError: INVALID_ARGUMENT, `text` is not a valid platform.
    """
    if not text:
        return ""
    try:
        given = msgspec.json.decode(text, type=_OciPlatform)
    except (msgspec.DecodeError, RecursionError) as error:
        raise invalid(f"invalid platform: expected JSON with os and architecture: {error}") from error
    return "/".join(filter(None, (given.os, given.architecture, given.variant)))


def repository_tags(found: Iterable[LocalImage], repository: str) -> list[str]:
    """Return the tagged names of the local images in a repository, sorted by tag.

    Raises:
        SwarmError: NOT_FOUND, there are none.
    """
    from swarmpy.registry.reference import tags_in  # lazy: image lists do not need it

    names = tags_in(repository, (tag for image in found for tag in image.tags))
    if not names:
        raise not_found(f"An image does not exist locally with the tag: {repository}")
    return names


def _find_image(found: Iterable[LocalImage], ref: str) -> LocalImage:
    digits = ref.removeprefix("sha256:")
    for image in found:
        if with_tag(ref) in image.names or (digits and image.id.removeprefix("sha256:").startswith(digits)):
            return image
    raise not_found(f"No such image: {with_tag(ref)}")


def _repo_digests(image: LocalImage) -> list[str]:
    """Return an image's `RepoDigests`, without the placeholder of unnamed images, which clients show as `<none>`."""
    return [name for name in image.names if "@" in name and not name.startswith(f"{NAMELESS}@")]


def shared_bytes(images: Iterable[ImageDetail]) -> tuple[int, dict[str, int]]:
    """Return the total size of all layers, and by image ID the bytes that each image shares with other images.

    The total counts a shared layer once.
    """
    sizes: dict[str, int] = {}
    users = Counter[str]()
    stacks: dict[str, list[str]] = {}
    for image in images:
        stack = stacks[image.image.id] = []
        for layer in image.layers:  # a layer is shared only if its parent layers are the same too
            stack.append(f"{stack[-1] if stack else ''} {layer.diff_id}")
            sizes[stack[-1]] = layer.size_bytes
        users.update(stack)
    shared = {image: sum(sizes[layer] for layer in stack if users[layer] > 1) for image, stack in stacks.items()}
    return sum(sizes.values()), shared


def manifest_summaries(image: LocalImage) -> list[Document]:
    """Return `Manifests` with one entry, for the image's platform. Docker CLI 29 reads image sizes from there."""
    platform = dict(zip(("os", "architecture", "variant"), image.platform.split("/"), strict=False))
    return [
        {
            "ID": image.digest,
            "Descriptor": {"digest": image.digest, "platform": platform},
            "Available": True,
            "Size": {"Content": image.stored_bytes, "Total": image.size_bytes},
            "Kind": "image",
            "ImageData": {
                "Platform": platform,
                "Size": {"Unpacked": image.size_bytes},
                "Containers": list(image.used_by),
            },
        }
    ]


def image_summary(image: LocalImage, shared: int = -1) -> Document:
    """Return an image's list entry. `shared` is the bytes shared with other images, or -1 if unknown."""
    return {
        "Id": image.id,
        "ParentId": "",
        "RepoTags": list(image.tags),
        "RepoDigests": _repo_digests(image),
        "Created": int(image.created_at),
        "Size": image.size_bytes,
        "SharedSize": shared,
        "VirtualSize": image.size_bytes,
        "Labels": dict(image.labels) or None,
        "Containers": len(image.used_by),
    }
