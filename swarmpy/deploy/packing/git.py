"""Reads a directory's Git commit, which is recorded in the history of the services deployed from there."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.image_build.program import Program
from swarmpy.model.workload.service import SourceRevision
from swarmpy.model.workload.task import sanitize_text

SUBJECT: Final = "%s"
AUTHOR: Final = "%an"

_TIMEOUT_S: Final = 10.0
_MAX_FIELD_LENGTH: Final = 72
_COMMIT: Final = re.compile(r"^# branch\.oid ([0-9a-f]{40,64})$", re.MULTILINE)


async def read_revision(directory: Path, environ: Mapping[str, str]) -> SourceRevision | None:
    """Return the commit of the work tree that contains `directory`; None without Git, a repository or a commit.

    Untracked files make the tree dirty unless Git ignores them, because a build would copy them.
    """
    path = shutil.which("git", path=environ.get("PATH"))
    if path is None or not any((parent / ".git").exists() for parent in (directory, *directory.parents)):
        return None
    status = ("--no-optional-locks", "status", "--porcelain=v2", "--branch", "--untracked-files=normal")
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            output = await Program(path, environ).capture("-C", str(directory), *status)
    except (SwarmError, TimeoutError):  # the commit is only informational, so do not fail the deploy
        return None
    if (commit := _COMMIT.search(output)) is None:
        return None
    return SourceRevision(commit=commit[1], is_dirty=any(not line.startswith("#") for line in output.splitlines()))


async def read_commit_field(directory: Path, commit: str, environ: Mapping[str, str], field: str) -> str:
    """Return a commit's SUBJECT or AUTHOR, shortened; empty if the directory's repository does not have the commit."""
    path = shutil.which("git", path=environ.get("PATH"))
    if path is None or not re.fullmatch(r"[0-9a-f]+", commit):
        return ""
    show = ("log", "-1", "--no-show-signature", f"--format={field}", commit, "--")
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            text = sanitize_text((await Program(path, environ).capture("-C", str(directory), *show)).strip())
    except (SwarmError, TimeoutError):
        return ""
    return text if len(text) <= _MAX_FIELD_LENGTH else f"{text[: _MAX_FIELD_LENGTH - 3]}..."
