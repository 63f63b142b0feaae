"""Syntax of `--secret` and `--config`: `NAME`, `source=NAME,target=PATH,uid=0,gid=0,mode=0440`, or with `env=VAR`."""

from __future__ import annotations

import re
import stat
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.model.spec.payloads import target_path
from swarmpy.model.spec.secret_variables import variable_reference
from swarmpy.model.spec.service_spec import EXPLICIT_ROOT, FileReference
from swarmpy.parsing.pairs import split_csv

_FIELDS: Final = {"src": "source", **{name: name for name in ("source", "target", "uid", "gid", "mode", "env")}}
_OCTAL: Final = re.compile(r"0o?[0-7]{1,4}", re.ASCII)


def parse_file_reference(text: str) -> FileReference:
    """Parse a secret or config reference.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    if "=" not in text and "," not in text:
        return FileReference(source=text)
    found: dict[str, Any] = {}
    for item in split_csv(text):
        key, equals, value = item.partition("=")
        if key not in _FIELDS or not equals:
            raise invalid(f'invalid field "{item}": use source=, target=, uid=, gid=, mode= or env=')
        found[_FIELDS[key]] = parse_mode(value) if key == "mode" else value
    if not found.get("source"):
        raise invalid("the secret or config has no source: add source=NAME")
    if "env" not in found:
        return build_file_reference(found)
    if others := sorted(found.keys() - {"source", "env"}):
        raise invalid(f"{others[0]}= is for files, and env= sets a variable: to get both, give the secret twice")
    return variable_reference(found["source"], found["env"])


def build_file_reference(given: Mapping[str, Any]) -> FileReference:
    """Return the reference with the fields that a user has given. Root as its owner is marked where that matters."""
    reference = FileReference(**given)
    names_root = not given.keys().isdisjoint(("uid", "gid")) and reference.uid == reference.gid == "0"
    return replace(reference, uid=EXPLICIT_ROOT) if names_root and not reference.mode & stat.S_IROTH else reference


def parse_mode(text: str) -> int:
    """Parse an octal file mode. The leading zero is required, because Docker reads the mode as decimal without it."""
    if _OCTAL.fullmatch(text) is None:
        raise invalid(f'the mode "{text}" is not octal: use a leading 0, as in 0440')
    if (mode := int(text, 8)) > 0o777:
        raise invalid(f'the mode "{text}" is out of range: use 0 to 0777')
    return mode


def merge_file_references(
    current: Iterable[FileReference], added: Sequence[FileReference], removed: Iterable[str], directory: str
) -> tuple[FileReference, ...]:
    """Return `current` without the `removed` names and with `added`, which replace references at the same path.

    Args:
        directory: the base directory for relative targets.
    """
    removed_names = {name.casefold() for name in removed}
    taken = {target_path(reference, directory) for reference in added}
    kept = [
        reference
        for reference in current
        if reference.source.casefold() not in removed_names and target_path(reference, directory) not in taken
    ]
    return (*kept, *added)
