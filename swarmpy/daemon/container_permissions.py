"""The record of whether the administrator allows privileged containers, and which host devices are allowed."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import json
import os

from swarmpy.daemon.state import write_atomically

RECORD = "allowed.json"
"""The file in `run/` that passes the container permissions to the worker.

For example: `{"privileged": false, "devices": ["/dev/fuse"]}`.
"""


def write_record(devices: str, path: str, *, privileged: bool) -> None:
    """Write the container permissions to `path` for the worker.

    Args:
        devices: paths as a JSON array, or empty for none.
    """
    record = {"privileged": privileged, "devices": json.loads(devices or "[]")}
    try:
        write_atomically(path, json.dumps(record).encode() + b"\n", sync=False)
    except OSError:  # disk full: remove the old record, which may allow too much
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
