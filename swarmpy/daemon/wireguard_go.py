"""The wireguard-go that serves the mesh on a kernel without WireGuard. swarmpyd runs it at the worker's request."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

PROGRAM = "wireguard-go"
MESH_DIRECTORY = "mesh"
"""The directory in `run/` that exists while the node has a WireGuard device or the rules that confine mesh traffic.

It is used with both the kernel's WireGuard and wireguard-go.
"""
DEVICE_FILE = f"{MESH_DIRECTORY}/userspace-device"
"""The file in `run/` that names the device for wireguard-go."""
ENVIRONMENT = {"WG_PROCESS_FOREGROUND": "1", "LOG_LEVEL": "silent"}
"""wireguard-go's environment. Logging is off, because it would otherwise log each packet that it cannot send."""
NICENESS = -10
"""wireguard-go's nice value. If busy tasks delayed wireguard-go, other nodes would find this node unreachable."""


def command_line(device_file: str) -> list[str]:
    """Return the command line for the device that the file names, or an empty list if wireguard-go should not run."""
    try:
        with open(device_file, encoding="ascii") as file:
            device = file.read()
    except OSError:
        return []
    return [PROGRAM, "--foreground", device]
