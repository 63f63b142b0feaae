"""Parsing of registry credential headers, which hold JSON in URL-safe base64."""

from __future__ import annotations

import base64

from msgspec.structs import replace

from swarmpy import foreign_json
from swarmpy.docker.fields import Fields
from swarmpy.errors import SwarmError
from swarmpy.model.service import RegistryAuth
from swarmpy.registry.reference import domain_of, parse_reference


def registry_auth(header: str) -> RegistryAuth | None:
    """Parse `X-Registry-Auth`; return None if it has no credentials."""
    return asked_auth(_document(header))


def image_auth(header: str, image: str) -> RegistryAuth | None:
    """Parse `X-Registry-Auth` as credentials for the image's registry, ignoring its server address as Docker does."""
    auth = registry_auth(header)
    return replace(auth, registry=parse_reference(image).domain) if auth is not None and image else None


def registry_auths(header: str) -> dict[str, RegistryAuth]:
    """Parse `X-Registry-Config` into credentials by registry address."""
    rows = Fields({"registries": _document(header).document}).named("registries")
    return {address: auth for address, row in rows.items() if (auth := asked_auth(row)) is not None}


def _document(header: str) -> Fields:
    """Decode a header's JSON. As in Docker, a malformed header counts as empty."""
    try:
        data = base64.urlsafe_b64decode(header + "=" * (-len(header) % 4))
        return Fields(foreign_json.parse(data) if data else {})
    except (ValueError, SwarmError):
        return Fields({})


def asked_auth(fields: Fields) -> RegistryAuth | None:
    """Convert a Docker auth config to `RegistryAuth`; return None if it has no credentials."""
    auth = RegistryAuth(
        registry=domain_of(fields.text("serveraddress")),
        username=fields.text("username"),
        password=fields.text("password"),
        identity_token=fields.text("identitytoken"),
        registry_token=fields.text("registrytoken"),
    )
    return auth if auth.username or auth.identity_token or auth.registry_token else None
