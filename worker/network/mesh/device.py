"""The mesh's network device: a kernel WireGuard device, or else a tun device that wireguard-go serves.

The tun device is persistent, so that its address and route stay while wireguard-go restarts. Calls block.
"""

from __future__ import annotations

import fcntl
import struct
from ipaddress import IPv4Interface
from pathlib import Path
from typing import Final

from swarmpy.daemon import wireguard_go
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.networking.mesh import MeshDriver
from swarmpy.util.files import write_atomic
from swarmpy.worker.network.link import messages, names
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.mesh.support import TUN_DEVICE, userspace_unsupported_reason

_KERNEL_KIND: Final = "wireguard"
_SOCKET_DIRECTORY: Final = Path("/var/run/wireguard")
"""The directory of wireguard-go's control sockets. It is fixed, but nodes on one machine have different device names.
"""
_TUNSETIFF: Final = 0x400454CA
_TUNSETPERSIST: Final = 0x400454CB
_IFF_TUN: Final = 0x1
_INTERFACE_REQUEST: Final = struct.Struct("16sH22x")


class MeshDevice:
    """The WireGuard device of the node that `key` identifies. Methods are idempotent, and raise `SwarmError`."""

    def __init__(self, state_dir: Path, key: str) -> None:
        self.name = names.mesh(key)
        self.control_socket = _SOCKET_DIRECTORY / f"{self.name}.sock"
        self._userspace_request = state_dir / "run" / wireguard_go.DEVICE_FILE

    def set_up(self, address: IPv4Interface, mtu: int) -> MeshDriver:
        """Create the WireGuard device if it is missing, set its address, route and MTU, and return its driver.

        Other addresses are removed. If the driver is wireguard-go, write the file that tells swarmpyd to run it.
        """
        with RtnetlinkSocket() as sock:
            link = self._read(sock) or self._create(sock)
            rows = map(messages.read_address, sock.dump(messages.dump(messages.GET_ADDRESS)))
            current = [interface for index, interface in rows if index == link.index]
            if current != [address]:
                sock.run(*(messages.delete_address(link.index, old, self.name) for old in current if old != address))
                sock.run(messages.new_address(link.index, address, self.name))
            if not link.up or link.mtu != mtu:
                sock.run(messages.set_link(link.index, f"set up {self.name}", up=True, mtu=mtu))
            # The kernel adds this route with the address, but not again after another program has deleted it.
            sock.run(messages.new_route(address.network, link.index, self.name, source=address.ip, replace=False))
        if link.kind == _KERNEL_KIND:
            return MeshDriver.KERNEL
        if not self._userspace_request.exists():
            write_atomic(self._userspace_request, self.name.encode(), durable=False)
        return MeshDriver.USERSPACE

    def withdraw_userspace_request(self) -> None:
        self._userspace_request.unlink(missing_ok=True)

    def remove(self) -> None:
        """Delete the device. A wireguard-go that serves it exits."""
        with RtnetlinkSocket() as sock:
            if (link := self._read(sock)) is not None:
                sock.run(messages.delete_link(link.index, self.name))
        self.control_socket.unlink(missing_ok=True)

    def _read(self, sock: RtnetlinkSocket) -> messages.Link | None:
        message = sock.get(self.name)
        return None if message is None else messages.read_link(message)

    def _create(self, sock: RtnetlinkSocket) -> messages.Link:
        try:
            sock.run(messages.new_link(messages.NewLinkParams(self.name, _KERNEL_KIND)))
        except SwarmError as error:
            if error.code is not Code.NOT_SUPPORTED:
                raise
            self._create_tun()
        if (link := self._read(sock)) is None:
            raise SwarmError(Code.UNAVAILABLE, f"another program has deleted the device {self.name}")
        return link

    def _create_tun(self) -> None:
        if reason := userspace_unsupported_reason():
            raise precondition(reason)
        try:
            with TUN_DEVICE.open("r+b", buffering=0) as tun:
                fcntl.ioctl(tun, _TUNSETIFF, _INTERFACE_REQUEST.pack(self.name.encode(), _IFF_TUN))
                fcntl.ioctl(tun, _TUNSETPERSIST, 1)
        except OSError as error:
            raise precondition(f"cannot create the device {self.name} with {TUN_DEVICE}: {error.strerror}") from error
