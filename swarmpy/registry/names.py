"""String helpers for image references: their tags and digests, and the default service name derived from one."""

from __future__ import annotations

from pathlib import PurePath
from typing import Final

IMAGE_CONTEXT_PREFIX: Final = "docker-image://"
"""The prefix of an additional build context that is an image."""


def without_digest(image: str) -> str:
    """Strip the digest from `NAME:TAG@DIGEST`. A reference with a digest but no tag is returned unchanged."""
    name, _, _ = image.partition("@")
    return name if ":" in name.rpartition("/")[2] else image


def with_tag(image: str) -> str:
    """Append `:latest` if the reference has no tag or digest."""
    return f"{image}:latest" if is_repository(image) else image


def is_repository(image: str) -> bool:
    """Return whether an image reference has neither a tag nor a digest."""
    return ":" not in image.rpartition("/")[2] and "@" not in image


def without_tag(image: str) -> str:
    """Strip the tag and digest from an image reference."""
    name, _, _ = image.partition("@")
    return name.rpartition(":")[0] if ":" in name.rpartition("/")[2] else name


def replace_tag(image: str, tag: str) -> str:
    """Replace a reference's tag or digest. `tag` is the new tag or digest; if it is empty, nothing changes."""
    return f"{without_tag(image)}{'@' if ':' in tag else ':'}{tag}" if tag else image


def generate_service_name(argument: str, suffix: str) -> str:
    """Derive a service name from an image or program and a unique suffix: `team/web:1.2` becomes `web-SUFFIX`."""
    base = PurePath(argument).name.split("@")[0].split(":")[0]
    kept = "".join(c if c.isascii() and c.isalnum() else "-" for c in base).strip("-")
    return f"{kept[:40] or 'service'}-{suffix}"
