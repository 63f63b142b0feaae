"""Finding the processes that hold sockets."""

from __future__ import annotations

import os
import socket

from swarmpy.worker.machine.listening_ports import lacks_tcp_sockets, socket_holders


def test_a_descriptor_that_closes_during_the_scan_does_not_hide_the_others() -> None:
    with socket.socket() as lower, socket.socket() as sock:
        lower.close()  # listing this process's descriptors takes that number, and has closed it when it is read
        inode = os.fstat(sock.fileno()).st_ino
        assert socket_holders({inode}) == {inode: [os.getpid()]}


def test_the_sockets_of_a_missing_process_are_unknown() -> None:
    assert not lacks_tcp_sockets(0)
