"""Ports of this machine for a test's own servers."""

from __future__ import annotations

import random
import socket
import tempfile
from pathlib import Path
from typing import Final

# Below those that the kernel gives to clients: other tests open connections all the time.
_PORTS: Final = range(3000, 10000)


def free_port(address: str = "127.0.0.1") -> int:
    """Return a port that was free a moment ago over TCP and UDP, and that no other test of this run is given."""
    given = Path(tempfile.gettempdir(), "ports")
    given.mkdir(exist_ok=True)
    while True:
        port = random.SystemRandom().choice(_PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                (given / str(port)).touch(exist_ok=False)
                tcp.bind((address, port))
                udp.bind((address, port))
            except OSError:
                continue
            return port
