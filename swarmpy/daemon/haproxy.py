"""The HAProxy process that serves HTTP routes.

The worker writes HAProxy's configuration file, and swarmpyd runs HAProxy while that file exists.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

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
REQUESTS = "haproxy.requests"
"""The FIFO in `run/` to which HAProxy logs requests. The worker reads it; meanwhile the lines wait in the pipe."""
SUCCESSOR_DIRECTORY = "n"
"""The directory of a successor's files, next to the configuration file. Its name is short, as it holds sockets."""
STAGED_SUFFIX = ".staged"
"""Marks the files in the successor's directory that replace the configuration and its files when it is promoted."""
REPLACE_REQUEST = "replace"
"""A file next to the configuration file that asks the worker to replace HAProxy."""
FINISH_LIMIT_S = 3600
"""How long a replaced HAProxy may take to finish its downloads and WebSockets."""
NOISE_MARKERS = (
    *(b"[NOTICE] ", b" : Server ", b"has no server available", b"no SSL certificate specified"),
    *(b" stopped (cumulated conns", b"Stopping frontend ", b"Stopping backend "),
    *(b"': aborting Lua processing on expired timeout", b"': yield not allowed"),
)
"""Substrings that identify HAProxy's routine log lines.

HAProxy prints these lines when it starts or is replaced, when a task changes, and when a waiting client disconnects.
"""
ENVIRONMENT = {"MALLOC_TRIM_THRESHOLD_": str(32 * 1024 * 1024)}
"""Environment variables that keep glibc from returning HAProxy's freed memory to the kernel.

HAProxy 2.6 frees its large buffers immediately. With glibc's defaults, each request would fault those pages in again,
which doubles HAProxy's CPU time.
"""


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


def install_staged_files(config_path: str) -> None:
    """Move a successor's staged files into place, with the configuration last. Raises OSError."""
    directory, config_name = os.path.split(config_path)
    source = os.path.join(directory, SUCCESSOR_DIRECTORY)
    names = (name.removesuffix(STAGED_SUFFIX) for name in os.listdir(source) if name.endswith(STAGED_SUFFIX))
    for name in sorted(names, key=lambda name: name == config_name):
        os.rename(os.path.join(source, name + STAGED_SUFFIX), os.path.join(directory, name))
