"""The file in which a node process records why it could not start, for other processes to read."""

from __future__ import annotations

from pathlib import Path


def note(run: Path, process: str) -> Path:
    """Return the path of the error file of `process`. The file does not exist while the process runs.

    Args:
        run: the directory of the node's sockets.
    """
    return run / f"{process}.error"


def reason(run: Path, process: str) -> str:
    """Return the start-up error of `process`; empty if there is none or this user cannot read it."""
    try:
        return note(run, process).read_text(errors="replace").strip().removeprefix(f"{process}: ")
    except OSError:
        return ""
