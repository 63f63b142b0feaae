"""Parsing of registry credential headers, which hold JSON in URL-safe base64."""

from __future__ import annotations

import base64

from msgspec.structs import replace

from swarmpy.docker_json.fields import JsonObject
from swarmpy.errors import SwarmError
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.registry.reference import domain_of, parse_reference
from swarmpy.util import lenient_json


def parse_auth_header(header: str) -> RegistryAuth | None:
    """Parse `X-Registry-Auth`; return None if it has no credentials."""
    return parse_auth_config(_decode_header(header))


def parse_image_auth(header: str, image: str) -> RegistryAuth | None:
    """Parse `X-Registry-Auth` as credentials for the image's registry, ignoring its server address as Docker does."""
    auth = parse_auth_header(header)
    return replace(auth, registry=parse_reference(image).domain) if auth is not None and image else None


def parse_config_header(header: str) -> dict[str, RegistryAuth]:
    """Parse `X-Registry-Config` into credentials by registry address."""
    rows = JsonObject({"registries": _decode_header(header).document}).get_object_map("registries")
    return {address: auth for address, row in rows.items() if (auth := parse_auth_config(row)) is not None}


def _decode_header(header: str) -> JsonObject:
    """Decode a header's JSON. As in Docker, a malformed header counts as empty."""
    try:
        data = base64.urlsafe_b64decode(header + "=" * (-len(header) % 4))
        return JsonObject(lenient_json.parse(data) if data else {})
    except (ValueError, SwarmError):
        return JsonObject({})


def parse_auth_config(fields: JsonObject) -> RegistryAuth | None:
    """Convert a Docker auth config to `RegistryAuth`; return None if it has no credentials."""
    auth = RegistryAuth(
        registry=domain_of(fields.get_str("serveraddress")),
        username=fields.get_str("username"),
        password=fields.get_str("password"),
        identity_token=fields.get_str("identitytoken"),
        registry_token=fields.get_str("registrytoken"),
    )
    return auth if auth.username or auth.identity_token or auth.registry_token else None
