"""The distinction between a writable bind mount that holds data and one that holds deployed files. Pure."""

from __future__ import annotations

import fnmatch
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from swarmpy.deploy.packing.bind_mounts import BindMount, abbreviate, slug, volume_edit
from swarmpy.model.deploys import adoption as model

_STACK_FILES: Final = ("*compose*.y*ml", ".env*")
"""Compose's own files in a project directory. They may differ between the node and this machine without being data."""


def data_reason(
    contents: model.PathContents,
    local_fingerprints: Mapping[str, Mapping[str, int] | None],
    source: str,
    covered: Sequence[str],
) -> str:
    """Return why a writable bind mount seems to hold data.

    The result is empty if the mount has only files that a deploy sends, or is outside the project and has no database.

    Args:
        local_fingerprints: see `LocalProject.fingerprints`.
        covered: the relative paths inside the mount that belong to other mounts.
    """
    prefixes = tuple(f"{path}/" for path in covered)

    def uncovered(names: Iterable[str]) -> list[str]:
        return sorted(name for name in names if not f"{name}/".startswith(prefixes))

    if databases := uncovered(contents.databases):
        return f"has a database ({databases[0]})" if databases[0] else "has a database"
    if source not in local_fingerprints:
        return ""
    if (sent := local_fingerprints[source]) is None or contents.fingerprints is None:
        return "has files that a deploy would not send"
    differing = (name for name, fingerprint in contents.fingerprints.items() if sent.get(name) != fingerprint)
    names = uncovered(name for name in differing if not _is_stack_file(name))
    if not names:
        return ""
    where = f" in {abbreviate(names)}" if any(names) else ""  # a mount of a single file lists it under the name ""
    return f"differs from this machine's{where}"


def _is_stack_file(name: str) -> bool:
    return any(fnmatch.fnmatch(name, pattern) for pattern in _STACK_FILES)


def frozen_code_error(bind: BindMount, key: str, reason: str, *, is_file: bool) -> str:
    """Return the error for a mount that has both files that the user edits and data that the service writes.

    Such a mount cannot simply become a volume, because later deploys would then not update the edited files.
    """
    if is_file:
        return f"{key} on the node {reason}: make both copies equal, or remove the local one if it is data"
    return (
        f"the mount of {key} has files that you deploy, but on the node it {reason}. If all its data is in "
        f"subdirectories, add a named volume for each, such as `- uploads:{bind.target}/uploads`, and have the node's "
        f"other files in Git here. Otherwise write {volume_edit(bind, slug(key))}: no deploy changes that copy, so "
        f"mount what you edit on top of it, as `- {key}/NAME:{bind.target}/NAME:ro`"
    )
