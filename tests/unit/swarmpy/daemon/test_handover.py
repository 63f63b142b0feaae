"""Tests of socket handover across a swarmpyd restart; see `tests/e2e/test_supervisor.py` for the whole flow."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

from swarmpy.daemon.handover import take_over

END: Final = """
import socket, sys
from swarmpy.daemon import handover
handover.UNCLAIMED_TIMEOUT_S = 0.05
with socket.create_server(("127.0.0.1", 0)) as sock:
    print(sock.getsockname()[1], flush=True)
    handover.SocketHandoverSender(sys.argv[1], {"port": sock.fileno()}).hold()
"""

MANY: Final = """
import os, resource, socket, sys
from swarmpy.daemon.handover import SocketHandoverSender
with socket.create_server(("127.0.0.1", 0)) as sock:
    handover = SocketHandoverSender(sys.argv[1], {"port": sock.fileno()})
    highest = [os.dup(sock.fileno()) for _ in range(50)][-1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 1, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    handover.hold()
"""


def test_sockets_are_closed_if_swarmpyd_does_not_return(tmp_path: Path) -> None:
    path = tmp_path / "handover.sock"
    ended = subprocess.run([sys.executable, "-c", END, str(path)], capture_output=True, text=True, check=True)
    assert ended.stderr == "swarmpyd: not restarted within 0.05 s: closed the load balancer's ports\n"
    with socket.socket() as client:
        assert client.connect_ex(("127.0.0.1", int(ended.stdout))) != 0
    assert take_over(str(path)) == {}
    assert path.stat().st_mode & 0o777 == 0o600, "who may pass the directory may not take the node's sockets"


def test_handover_works_beyond_the_soft_open_files_limit(tmp_path: Path) -> None:
    """Swarmpyd gives back, before it ends, the limit of open files that it was started with."""
    path = tmp_path / "handover.sock"
    subprocess.run([sys.executable, "-c", MANY, str(path)], check=True)
    taken = take_over(str(path))
    assert list(taken) == ["port"]
    os.close(taken["port"])


WITH_DATA_PLANE: Final = """
import socket, sys
from swarmpy.daemon import handover
from swarmpy.linux.syscalls import pidfd_open
handover.SERVING_TIMEOUT_S = 0.05
with socket.socket() as sock:
    handover.SocketHandoverSender(sys.argv[1], {"port": sock.fileno()}, pidfd_open(int(sys.argv[2]))).hold()
"""


def test_data_plane_is_stopped_if_swarmpyd_does_not_return(tmp_path: Path) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as data_plane:
        command = [sys.executable, "-c", WITH_DATA_PLANE, str(tmp_path / "handover.sock"), str(data_plane.pid)]
        subprocess.run(command, capture_output=True, check=True)
        assert data_plane.wait(10) == -15
