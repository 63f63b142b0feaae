"""Conversion of configs and secrets to and from Docker's JSON."""

from __future__ import annotations

import base64
import re
from typing import Any, Final, TypeVar

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import invalid
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.util.template.optional_fields import OmitEmptyDocument, sorted_by_key

_NON_BASE64: Final = re.compile(r"[^A-Za-z0-9+/=]")
S = TypeVar("S", bound=ConfigSpec | SecretSpec)


def parse_data_spec(kind: type[S], body: JsonObject) -> S:
    """Parse the spec of a config or secret from a request body."""
    return kind(
        name=body.get_str("Name"),
        labels=body.get_string_map("Labels"),
        data=decode_data(body),
        template_driver=body.get_object("Templating").get_str("Name"),
    )


def decode_data(body: JsonObject) -> bytes:
    """Decode the base64 `Data` field.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is not base64. Swarmpit matches the start of this message and retries with
            encoded data.
    """
    text = "".join(body.get_str("Data").splitlines())
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        match = _NON_BASE64.search(text)
        position = match.start() if match else len(text) // 4 * 4
        raise invalid(f"illegal base64 data at input byte {position} of Data") from error


def config_document(config: Config) -> Document:
    return _document(config, Data=base64.b64encode(config.spec.data).decode())


def secret_document(secret: Secret) -> Document:
    """Return a secret's document, without its data."""
    return _document(secret)


def _document(item: Config | Secret, **extra: Any) -> Document:
    templating = {"Name": item.spec.template_driver} if item.spec.template_driver else None
    return {
        "ID": item.id,
        "Version": {"Index": item.version},
        "DataVersion": item.number,
        "CreatedAt": format_timestamp(item.created_at),
        "UpdatedAt": format_timestamp(item.updated_at),
        "Spec": OmitEmptyDocument(
            {"Name": item.name, "Labels": sorted_by_key(item.spec.labels), **extra}, Templating=templating, Driver=None
        ),
    }
