"""What the kernel reports about the sockets of a real network namespace."""

from __future__ import annotations

import socket
import threading

import pytest

from swarmpy.worker.machine.listening_ports import lacks_tcp_sockets
from swarmpy.worker.machine.namespace import run_in_temporary


@pytest.mark.needs("netns", "ipv6")
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_a_namespace_lacks_tcp_sockets_until_one_listens(family: socket.AddressFamily) -> None:
    def check() -> tuple[bool, bool]:
        before = lacks_tcp_sockets(threading.get_native_id())
        with socket.create_server(("", 0), family=family):
            return before, lacks_tcp_sockets(threading.get_native_id())

    assert run_in_temporary(check) == (True, False)
