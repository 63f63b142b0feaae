"""Secrets that a task gets as environment variables.

A spec holds an ordinary secret reference whose target names the variable:

    FileReference("shop_database", target="env:DATABASE_URL/")

The variable is in the target, and not in a field of its own, because Docker's clients drop the
fields that they do not know when they update a service. The final slash makes the target invalid as a file, so no
stored spec has one by accident.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference

MAX_ENTRY_BYTES: Final = 131_071
"""The kernel's size limit for one argument or one environment variable."""

MAX_TOTAL_BYTES: Final = 1536 * 1024
"""The size limit for all of a task's variables from secrets.

The kernel allows 2 MiB, including the spec's variables.
"""

REFERENCE_PREFIX: Final = "secret://"
"""In a stack file, the start of a variable's value that refers to a secret."""
REFERENCE: Final = re.compile(rf"{REFERENCE_PREFIX}([\w.-]+)")

_TARGET: Final = re.compile(r"env:([^\s=/\0]+)/")


def variable_reference(source: str, variable: str) -> FileReference:
    """Return a reference that sets an environment variable to the secret `source`.

    Raises:
        SwarmError: INVALID_ARGUMENT for the variable's name.
    """
    reference = FileReference(source, target=f"env:{variable}/")
    if not variable_name(reference):
        raise invalid(f"{variable!r} cannot be set from a secret: use a variable name without spaces, '=' or '/'")
    return reference


def variable_name(reference: FileReference) -> str:
    """Return the environment variable that a reference sets, or "" if it is a file."""
    match = _TARGET.fullmatch(reference.target)
    return match[1] if match else ""


def secret_variables(container: ContainerSpec) -> dict[str, FileReference]:
    """Return the references that set environment variables, by the variables' names."""
    return {name: secret for secret in container.secrets if (name := variable_name(secret))}


def reference_texts(env: Iterable[str]) -> dict[str, str]:
    """Return the NAME of each `VARIABLE=secret://NAME` entry, by variable. In a spec, such an entry is only text."""
    pairs = (entry.partition("=") for entry in env)
    return {variable: match[1] for variable, _, value in pairs if (match := REFERENCE.fullmatch(value))}


def variable_value(reference: FileReference, data: bytes) -> str:
    """Return a secret's data as the value of the variable that `reference` sets.

    Raises:
        SwarmError: INVALID_ARGUMENT if a variable cannot hold it. The message quotes none of the data.
    """
    name = variable_name(reference)
    max_bytes = MAX_ENTRY_BYTES - len(f"{name}=".encode())
    if len(data) > max_bytes:
        problem = f"has more than {max_bytes} bytes"
    elif b"\0" in data:
        problem = "has a NUL byte"
    elif (value := data.decode(errors="replace")).encode() != data:
        problem = "is not valid UTF-8"
    else:
        return value
    raise invalid(
        f"secret {reference.source} {problem}, so it cannot be the value of the environment variable {name}: "
        "mount it as a file"
    )
