"""The publish driver setting: published ports are served by the data plane's load balancer or by nftables."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib

from swarmpy.daemon.state import write_atomically

AUTO = "auto"
"""Use nftables if it is available, the node has its own address and the host firewall allows it."""
BALANCER = "balancer"
NFTABLES = "nftables"
DRIVERS = (AUTO, BALANCER, NFTABLES)
RECORD = "publish-driver"
"""The file in `run/` that passes the driver to the worker."""
FORWARDED_PORTS_FILE = "ports-led"
"""The file in `run/` that lists the ports forwarded by nftables.

If the file exists, swarmpy's nftables tables are installed.
"""


def write_record(driver: str, path: str) -> None:
    """Write the publish driver to `path` for the worker."""
    with contextlib.suppress(OSError):  # disk full: the previous record stays and is most likely identical
        write_atomically(path, (driver or AUTO).encode() + b"\n", sync=False)
