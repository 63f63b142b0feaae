"""The HAProxy that serves routes. The worker writes its configuration, and swarmpyd runs it while that file exists."""

# pathlib would cost this process memory that it needs for nothing else.

from __future__ import annotations

import binascii
import os

CONFIG = "edge/haproxy.cfg"
"""The configuration file in `run/`."""
SOCKET = "edge/api.sock"
"""The socket of HAProxy's runtime API, relative to `run/`."""
PROXY_PROTOCOL_CONFIG = "proxy/haproxy.cfg"
PROXY_PROTOCOL_SOCKET = "proxy/api.sock"
"""The runtime API socket of the second HAProxy, which serves the ports that use the PROXY protocol."""
OUTPUT = "haproxy.output"
NOISE_MARKERS = (
    *(b"[NOTICE] ", b" : Server ", b"has no server available", b"no SSL certificate specified"),
    *(b"': aborting Lua processing on expired timeout", b"': yield not allowed"),
)
"""Substrings that identify HAProxy's routine log lines.

HAProxy prints these lines when it starts, when a task changes, and when a waiting client disconnects.
"""
ENVIRONMENT = {"MALLOC_TRIM_THRESHOLD_": str(32 * 1024 * 1024)}
"""HAProxy 2.6 frees its large buffers at once. By default, glibc then returns them to the kernel, and faulting them in
again for the next request doubles its CPU time."""


def command_line(config_path: str) -> list[str]:
    """Return the command line for the current configuration, or an empty list if HAProxy should not run.

    The command line must change whenever the file does. So it passes the file's checksum as the peer name, which is
    otherwise unused.
    """
    try:
        with open(config_path, "rb") as file:
            checksum = binascii.crc32(file.read())
    except OSError:
        return []
    directory, name = os.path.split(config_path)
    return ["haproxy", "-db", "-L", f"config-{checksum:08x}", "-C", directory, "-f", name]
