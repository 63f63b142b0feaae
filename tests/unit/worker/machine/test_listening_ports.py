"""Finding the processes that hold sockets."""

from __future__ import annotations

import os
import socket
import threading

import pytest

from swarmpy.worker.machine.listening_ports import lacks_tcp_sockets, socket_holders
from swarmpy.worker.machine.namespace import run_in_temporary


def test_a_descriptor_that_closes_during_the_scan_does_not_hide_the_others() -> None:
    with socket.socket() as lower, socket.socket() as sock:
        lower.close()  # listing this process's descriptors takes that number, and has closed it when it is read
        inode = os.fstat(sock.fileno()).st_ino
        assert socket_holders({inode}) == {inode: [os.getpid()]}


@pytest.mark.needs("netns", "ipv6")
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_a_namespace_lacks_tcp_sockets_until_one_listens(family: socket.AddressFamily) -> None:
    def check() -> tuple[bool, bool]:
        before = lacks_tcp_sockets(threading.get_native_id())
        with socket.create_server(("", 0), family=family):
            return before, lacks_tcp_sockets(threading.get_native_id())

    assert run_in_temporary(check) == (True, False)


def test_the_sockets_of_a_missing_process_are_unknown() -> None:
    assert not lacks_tcp_sockets(0)
