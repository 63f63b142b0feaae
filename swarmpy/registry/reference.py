"""Parsing and normalisation of image references, following Docker's rules. Pure.

`web` means `docker.io/library/web:latest`. The first component is a registry if it has a dot or a port, or is
`localhost`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.registry.names import without_tag

DEFAULT_DOMAIN: Final = "docker.io"
"""The registry for short names. This is Docker's default, which existing image names rely on."""
LEGACY_DOMAIN: Final = f"index.{DEFAULT_DOMAIN}"
LEGACY_ADDRESS: Final = f"https://{LEGACY_DOMAIN}/v1/"
"""The address by which Docker clients identify Docker Hub."""
DEFAULT_ENDPOINT: Final = f"registry-1.{DEFAULT_DOMAIN}"
"""The host that serves Docker Hub's registry API; `docker.io` itself does not."""
OFFICIAL: Final = "library"
DEFAULT_TAG: Final = "latest"
MAX_NAME: Final = 255
MAX_PATTERN: Final = 1000

_COMPONENT: Final = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_PATH: Final = re.compile(rf"{_COMPONENT}(?:/{_COMPONENT})*", re.ASCII)
_LABEL: Final = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_DOMAIN: Final = re.compile(rf"(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9a-fA-F:]+\])(?::[0-9]{{1,5}})?", re.ASCII)
_TAG: Final = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_DIGEST: Final = re.compile(r"(?:sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128})", re.ASCII)
_IMAGE_ID: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Reference:
    """A fully qualified image reference. It has a `tag`, a `digest` or both; the digest takes precedence."""

    domain: str
    path: str
    tag: str = ""
    digest: str = ""

    @property
    def repository(self) -> str:
        """The name without tag and digest."""
        return f"{self.domain}/{self.path}"

    @property
    def identifier(self) -> str:
        """The identifier to request from a registry: the digest if there is one, otherwise the tag."""
        return self.digest or self.tag

    def __str__(self) -> str:
        return self.repository + (f":{self.tag}" if self.tag else "") + (f"@{self.digest}" if self.digest else "")

    def familiar(self) -> str:
        """Return the short form, without the default `docker.io/` and `library/` prefixes."""
        text = str(self)
        if self.domain == DEFAULT_DOMAIN:
            text = text.removeprefix(f"{DEFAULT_DOMAIN}/")
            if self.path.count("/") == 1:
                text = text.removeprefix(f"{OFFICIAL}/")
        return text

    def canonical(self) -> Reference:
        """Return the reference without its tag if it has a digest: `web:1@sha256:...` becomes `web@sha256:...`."""
        return self.with_digest(self.digest) if self.digest else self

    def with_digest(self, digest: str) -> Reference:
        """Return a reference to `digest` in the same repository, without a tag."""
        return replace(self, tag="", digest=digest)


def parse_reference(text: str) -> Reference:
    """Parse an image reference into its fully qualified form. Without a tag or digest, the tag is `latest`.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    if not text:
        raise invalid("the image name is empty: use NAME, NAME:TAG or NAME@DIGEST")
    if _IMAGE_ID.fullmatch(text):
        raise invalid(f"{text!r} is an image ID, not a name: use NAME, NAME:TAG or NAME@sha256:{text[:12]}…")
    rest, at, digest = text.partition("@")
    if at and not is_digest(digest):
        raise _invalid_reference(
            text, f"the digest {digest!r} must be sha256: followed by 64 lowercase hexadecimal digits"
        )
    name, tag = _split_tag(rest)
    if tag is not None and not _TAG.fullmatch(tag):
        rule = "a tag has up to 128 letters, digits, underscores, dots and dashes, and cannot start with a dot or dash"
        raise _invalid_reference(text, f"the tag {tag!r} is invalid: {rule}")
    domain, path = _split_domain(name)
    if not _DOMAIN.fullmatch(domain) or int(domain.rpartition(":")[2] or 0 if _has_port(domain) else 0) > 65535:
        raise _invalid_reference(text, f"{domain!r} is not a valid registry host and port")
    _check_path(text, path)
    if len(domain) + 1 + len(path) > MAX_NAME:
        raise _invalid_reference(text, f"the name has more than {MAX_NAME} characters")
    return Reference(domain, path, tag or ("" if digest else DEFAULT_TAG), digest)


def is_same_reference(reference: str, other: str) -> bool:
    """Return whether two texts are spellings of one valid reference, such as `nginx` and `nginx:latest`."""
    try:
        return parse_reference(reference) == parse_reference(other)
    except SwarmError:
        return False


def is_from_tag(image: str, tag: str) -> bool:
    """Return whether `image`, ignoring its digest, is the same reference as `tag`, such as `web:1`.

    An image with only a digest, such as `web@sha256:...`, has no tag, so it does not match `web:latest`.
    """
    name = image.partition("@")[0]
    return (name == image or _split_tag(name)[1] is not None) and is_same_reference(name, tag)


def tags_in(repository: str, names: Iterable[str]) -> list[str]:
    """Return the image `names` that belong to `repository`, sorted. The names must be in short form, like `web:1`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the repository name is invalid.
    """
    short = without_tag(parse_reference(repository).familiar())
    return sorted(name for name in names if without_tag(name) == short)


def matches_pattern(name: str, pattern: str) -> bool:
    """Return whether an image name fits a `reference` filter, in its short or full form, with or without its tag.

    As in Docker, wildcards do not match a slash.

    Raises:
        SwarmError: INVALID_ARGUMENT, the pattern is too long.
    """
    if len(pattern) > MAX_PATTERN:  # fnmatch takes quadratic time for unclosed brackets
        raise invalid(f"the reference filter has {len(pattern)} characters: at most {MAX_PATTERN} are allowed")
    wanted = pattern.replace("[^", "[!").split("/")
    found = parse_reference(name)
    forms = (found.familiar(), without_tag(found.familiar()), str(found), found.repository)
    return any(
        len(parts) == len(wanted) and all(map(fnmatchcase, parts, wanted)) for parts in (f.split("/") for f in forms)
    )


def is_digest(text: str) -> bool:
    """Return whether `text` is a well-formed digest with a supported hash algorithm."""
    return _DIGEST.fullmatch(text) is not None


def domain_of(address: str) -> str:
    """Return the registry domain for a host or URL. An empty address and Docker Hub's aliases give `docker.io`."""
    host = address.split("://", 1)[-1].partition("/")[0]
    return DEFAULT_DOMAIN if host in ("", LEGACY_DOMAIN, DEFAULT_ENDPOINT) else host


def endpoint_of(domain: str) -> str:
    """Return the host and port that serve a registry."""
    return DEFAULT_ENDPOINT if domain == DEFAULT_DOMAIN else domain


def _split_tag(text: str) -> tuple[str, str | None]:
    """Split off the tag after the last colon, unless that colon belongs to a host's port."""
    name, colon, tag = text.rpartition(":")
    return (name, tag) if colon and "/" not in tag else (text, None)


def _split_domain(name: str) -> tuple[str, str]:
    first, slash, rest = name.partition("/")
    is_host = "." in first or ":" in first or first == "localhost" or first.lower() != first
    domain, path = (first, rest) if slash and is_host else (DEFAULT_DOMAIN, name)
    if domain == LEGACY_DOMAIN:
        domain = DEFAULT_DOMAIN
    if domain == DEFAULT_DOMAIN and "/" not in path:
        path = f"{OFFICIAL}/{path}" if path else path
    return domain, path


def _has_port(domain: str) -> bool:
    return ":" in domain and not domain.endswith("]")


def _check_path(text: str, path: str) -> None:
    if _PATH.fullmatch(path):
        return
    if not path:
        raise _invalid_reference(text, "the repository name is missing")
    if path.lower() != path and _PATH.fullmatch(path.lower()):
        raise _invalid_reference(text, "the repository name must be lowercase")
    rule = "use lowercase letters and digits, separated by a single dot, up to two underscores, or dashes"
    raise _invalid_reference(text, f"{path!r} is not a valid repository name: {rule}")


def _invalid_reference(text: str, reason: str) -> SwarmError:
    shown = text if len(text) <= 300 else text[:300] + "…"
    return invalid(f"invalid image name {shown!r}: {reason}")
