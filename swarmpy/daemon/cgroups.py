"""Removal of the task cgroups at node shutdown, from a list that the worker records.

The worker normally creates and removes each task's cgroup, but at shutdown it exits before the tasks do.
"""

from __future__ import annotations

import contextlib
import os

RECORD = "cgroups"
"""The file in `run/` that lists this node's directory in each cgroup hierarchy, one per line."""


def remove(record: str) -> list[str]:
    """Remove the cgroup trees listed in the file `record`; return those that are not empty yet."""
    try:
        with open(record, encoding="utf-8") as file:
            directories = file.read().splitlines()
    except FileNotFoundError:
        return []
    return [directory for directory in directories if not _remove_tree(directory)]


def _remove_tree(directory: str) -> bool:
    """Remove a cgroup and its descendants, bottom-up; return whether that succeeded."""
    try:
        for path, _, _ in os.walk(directory, topdown=False):
            with contextlib.suppress(FileNotFoundError):  # the process that created the cgroup may be removing it too
                os.rmdir(path)
    except OSError:
        return False
    return True
