"""The credentials that clients send along: JSON in URL-safe base64. Pure."""

from __future__ import annotations

import base64

from msgspec.structs import replace

from swarmpy import foreign_json
from swarmpy.docker.fields import Fields
from swarmpy.errors import SwarmError
from swarmpy.model.service import RegistryAuth
from swarmpy.registry.reference import domain_of, parse_reference


def registry_auth(header: str) -> RegistryAuth | None:
    """Return what `X-Registry-Auth` says; None where it says nothing."""
    return asked_auth(_document(header))


def image_auth(header: str, image: str) -> RegistryAuth | None:
    """Return what `X-Registry-Auth` says for the registry of an image, whichever it names, as Docker has it."""
    auth = registry_auth(header)
    return replace(auth, registry=parse_reference(image).domain) if auth is not None and image else None


def registry_auths(header: str) -> dict[str, RegistryAuth]:
    """Return what `X-Registry-Config` says, by the registries' addresses."""
    rows = Fields({"registries": _document(header).document}).named("registries")
    return {address: auth for address, row in rows.items() if (auth := asked_auth(row)) is not None}


def _document(header: str) -> Fields:
    """Return the JSON of a header; nothing where it cannot be read, as Docker has it."""
    try:
        data = base64.urlsafe_b64decode(header + "=" * (-len(header) % 4))
        return Fields(foreign_json.parse(data) if data else {})
    except (ValueError, SwarmError):
        return Fields({})


def asked_auth(fields: Fields) -> RegistryAuth | None:
    """Return credentials from their JSON; None without any."""
    auth = RegistryAuth(
        registry=domain_of(fields.text("serveraddress")),
        username=fields.text("username"),
        password=fields.text("password"),
        identity_token=fields.text("identitytoken"),
        registry_token=fields.text("registrytoken"),
    )
    return auth if auth.username or auth.identity_token or auth.registry_token else None
