"""Validation of the names of services, nodes, configs, secrets and networks."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem
from swarmpy.model.networking.network import CONTAINER, INGRESS, PREDEFINED

MAX_NAME: Final = 63
MAX_ALIAS: Final = 253
MAX_DATA_NAME: Final = 64
MAX_LOCAL_NETWORK: Final = 255
_SERVICE: Final = re.compile(r"[a-zA-Z0-9](?:[-_a-zA-Z0-9]*[a-zA-Z0-9])?")
_LABEL: Final = re.compile(r"[-_a-zA-Z0-9]{1,63}")
_NODE: Final = re.compile(r"[a-zA-Z0-9](?:[-_.a-zA-Z0-9]*[a-zA-Z0-9])?")
_RESERVED: Final = "tasks"


def check_service_name(path: str, name: str) -> Iterator[Problem]:
    """Check that a service name, including any `stack_` prefix, is usable as a DNS label."""
    if not name:
        yield Problem(path, "is missing: give the service a name")
    elif len(name) > MAX_NAME:
        yield Problem(path, f"{name!r} has {len(name)} characters: the maximum is {MAX_NAME}")
    elif _SERVICE.fullmatch(name) is None:
        yield Problem(
            path, f"{name!r} is not a service name: use letters, digits, - and _, with a letter or digit at both ends"
        )
    elif name.casefold() == _RESERVED:
        yield Problem(
            path, f"{name!r} is reserved, since `tasks.<service>` names a service's tasks: choose another name"
        )
    elif name.isdigit():
        yield Problem(
            path, f"{name!r} is a number, which would be mistaken for a slot (`<slot>.<service>`): add a letter"
        )


def check_alias(path: str, name: str) -> Iterator[Problem]:
    """Check that a network alias is a valid service name or a dotted host name."""
    if len(name) > MAX_ALIAS:
        yield Problem(path, f"{name!r} has {len(name)} characters: the maximum is {MAX_ALIAS}")
    elif "." not in name:
        yield from check_service_name(path, name)
    elif not all(_LABEL.fullmatch(label) for label in name.split(".")):
        yield Problem(path, f"{name!r} is not a host name: use letters, digits, - and _ between its dots")


def check_config_or_secret_name(path: str, name: str, noun: str) -> Iterator[Problem]:
    """Check the name of a config or secret (`noun`). Dots are allowed, so that file names are valid."""
    if not name:
        yield Problem(path, f"is missing: give the {noun} a name")
    elif len(name) > MAX_DATA_NAME or _NODE.fullmatch(name) is None:
        yield Problem(
            path,
            f"{name!r} is not a {noun} name: use at most {MAX_DATA_NAME} letters, digits, -, _ and .,"
            " with a letter or digit at both ends",
        )


def check_network_name(path: str, name: str, *, local: bool = False) -> Iterator[Problem]:
    """Check that a network name is valid and not predefined.

    As in Docker, a node-local network (`local`) may have almost any name, because CI runners derive it from job names.
    """
    if not name.strip():
        yield Problem(path, "is missing: give the network a name")
    elif local and (len(name) > MAX_LOCAL_NETWORK or not name.isprintable() or "/" in name):
        yield Problem(
            path, f"{name!r} is not a network name: use at most {MAX_LOCAL_NETWORK} printable characters, without /"
        )
    elif name.startswith(CONTAINER):
        yield Problem(path, f"{name!r} would be mistaken for the container network mode: choose another name")
    elif not local and (len(name) > MAX_NAME or _NODE.fullmatch(name) is None):
        yield Problem(
            path,
            f"{name!r} is not a network name: use at most {MAX_NAME} letters, digits, -, _ and .,"
            " with a letter or digit at both ends",
        )
    elif name.casefold() in (*PREDEFINED, INGRESS):
        yield Problem(path, f"{name!r} is predefined on every node: choose another name")


def check_node_name(path: str, name: str) -> Iterator[Problem]:
    """Check that a node name looks like a host name. It may be empty, in which case the host name is used."""
    if name and (len(name) > MAX_NAME or _NODE.fullmatch(name) is None):
        yield Problem(
            path,
            f"{name!r} is not a node name: use at most {MAX_NAME} letters, digits, -, _ and ., with a letter or "
            "digit at both ends",
        )
