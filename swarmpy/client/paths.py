"""Paths of a node's state directory and sockets."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

STATE_DIR_VARIABLE: Final = "SWARMPY_STATE_DIR"
ROOT_STATE_DIR: Final = Path("/var/lib/swarmpy")


class Sockets(NamedTuple):
    """The two sockets that a client talks to."""

    control: Path
    node: Path


def state_dir(
    given: Path | None, environ: Mapping[str, str], *, uid: int | None = None, root_state_dir: Path = ROOT_STATE_DIR
) -> Path:
    """Return the state directory: `given`, else the environment's, else the user's own, else the system-wide one.

    Args:
        given: the value of `--state-dir`.
        environ: where `SWARMPY_STATE_DIR` is looked up.
        uid: the user id; defaults to the effective uid.
        root_state_dir: the system-wide node's directory, used by root and by users who have never run their own node.
    """
    if given is not None:
        return given.absolute()
    if configured := environ.get(STATE_DIR_VARIABLE):
        return Path(configured).absolute()
    if (os.geteuid() if uid is None else uid) == 0:
        return root_state_dir
    import platformdirs  # imported lazily: it takes milliseconds, and root does not need it

    own = Path(platformdirs.user_data_dir("swarmpy", appauthor=False))
    return root_state_dir if _has_node(root_state_dir) and not _has_node(own) else own


def _has_node(directory: Path) -> bool:
    """Return whether a node was ever started in this directory."""
    try:
        return (directory / "lock").exists()
    except OSError:  # only its owner may read it
        return False


def sockets(state: Path) -> Sockets:
    """Return the sockets below a state directory."""
    return Sockets(control=state / "run" / "control.sock", node=state / "run" / "node.sock")
