"""The wireguard-go that serves the mesh on a kernel without WireGuard. swarmpyd runs it at the worker's request."""

# pathlib would cost this process memory that it needs for nothing else.

from __future__ import annotations

PROGRAM = "wireguard-go"
MESH_DIRECTORY = "mesh"
"""The directory in `run/` that exists while the node has a WireGuard device or the rules that confine mesh traffic.

It is used with both the kernel's WireGuard and wireguard-go.
"""
DEVICE_FILE = f"{MESH_DIRECTORY}/userspace-device"
"""The file in `run/` that names the device for wireguard-go."""
ENVIRONMENT = {"WG_PROCESS_FOREGROUND": "1", "LOG_LEVEL": "silent"}
"""At any other log level, wireguard-go logs a line for each packet that it cannot send."""
NICENESS = -10
"""Busy tasks must not delay wireguard-go, or other nodes would find this one unreachable."""


def command_line(device_file: str) -> list[str]:
    """Return the command line for the device that the file names, or an empty list if wireguard-go should not run."""
    try:
        with open(device_file, encoding="ascii") as file:
            device = file.read()
    except OSError:
        return []
    return [PROGRAM, "--foreground", device]
