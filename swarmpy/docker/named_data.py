"""Conversion of configs and secrets to and from Docker's JSON."""

from __future__ import annotations

import base64
import re
from typing import Any, Final, TypeVar

from swarmpy.docker.fields import Fields
from swarmpy.docker.optional_fields import Sparse, in_order
from swarmpy.docker.parts import Document
from swarmpy.docker.text import timestamp
from swarmpy.errors import invalid
from swarmpy.model.config import Config, ConfigSpec
from swarmpy.model.secret import Secret, SecretSpec

_OTHER: Final = re.compile(r"[^A-Za-z0-9+/=]")
S = TypeVar("S", bound=ConfigSpec | SecretSpec)


def asked_data(kind: type[S], body: Fields) -> S:
    """Parse the spec of a config or secret from a request body."""
    return kind(
        name=body.text("Name"),
        labels=body.pairs("Labels"),
        data=data_of(body),
        template_driver=body.fields("Templating").text("Name"),
    )


def data_of(body: Fields) -> bytes:
    """Decode the base64 `Data` field.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is not base64. Swarmpit matches the start of this message and retries with
            encoded data.
    """
    text = "".join(body.text("Data").splitlines())
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        wrong = _OTHER.search(text)
        place = wrong.start() if wrong else len(text) // 4 * 4
        raise invalid(f"illegal base64 data at input byte {place} of Data") from error


def config_document(one: Config) -> Document:
    return _document(one, Data=base64.b64encode(one.spec.data).decode())


def secret_document(one: Secret) -> Document:
    """Return a secret's document, without its data."""
    return _document(one)


def _document(one: Config | Secret, **further: Any) -> Document:
    templating = {"Name": one.spec.template_driver} if one.spec.template_driver else None
    return {
        "ID": one.id,
        "Version": {"Index": one.version},
        "DataVersion": one.number,
        "CreatedAt": timestamp(one.created_at),
        "UpdatedAt": timestamp(one.updated_at),
        "Spec": Sparse(
            {"Name": one.name, "Labels": in_order(one.spec.labels), **further}, Templating=templating, Driver=None
        ),
    }
