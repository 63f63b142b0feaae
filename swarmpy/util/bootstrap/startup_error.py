"""The file in which a node process records why it could not start, for other processes to read."""

from __future__ import annotations

from pathlib import Path


def error_file_path(run_dir: Path, process: str) -> Path:
    """Return the path of the error file of `process`. The file does not exist while the process runs.

    Args:
        run_dir: the directory of the node's sockets.
    """
    return run_dir / f"{process}.error"


def read_startup_error(run_dir: Path, process: str) -> str:
    """Return the start-up error of `process`; empty if there is none or this user cannot read it."""
    try:
        return error_file_path(run_dir, process).read_text(errors="replace").strip().removeprefix(f"{process}: ")
    except OSError:
        return ""
