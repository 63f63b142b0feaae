"""Host port reservations for standalone containers, on user-chosen or dynamically allocated ports."""

from __future__ import annotations

import errno
import socket
from typing import Final

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.networking import network
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, HostPort, ServicePort, Transport, addresses_conflict
from swarmpy.model.spec.container import PortBinding
from swarmpy.model.states import enum_name
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.ports import PortPool

_SOCKET_TYPES: Final = {Transport.TCP: socket.SOCK_STREAM, Transport.UDP: socket.SOCK_DGRAM}


class PortReservations:
    """Tracks the port bindings in use on this node. Dynamic ports come from the same `PortPool` as service tasks."""

    def __init__(self, pool: PortPool) -> None:
        self._pool = pool
        self._reserved = pool.user_ports

    def reserve(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        """Reserve a host port for each of a container's port bindings, and return the ports in the same order.

        If the container already has ports, given in `held`, it keeps them.

        A container on the host network gets none, because it binds ports itself.

        Raises:
            SwarmError: FAILED_PRECONDITION if a port is in use; RESOURCE_EXHAUSTED if none is free.
        """
        if any(network.is_exclusive_mode(attachment.target) for attachment in assignment.version.task.networks):
            return ()
        if held:
            self.restore(assignment, held)
            return held
        reserved: list[HostPort] = []
        try:
            reserved.extend(map(self._reserve_one, assignment.bindings))
        except SwarmError:
            self.release(assignment, tuple(reserved))
            raise
        return tuple(reserved)

    def restore(self, assignment: Assignment, ports: tuple[HostPort, ...]) -> None:
        """Reserve the ports that a previous worker gave to a running container."""
        for binding, port in zip(assignment.bindings, ports, strict=False):
            if binding.port:
                self._reserved.add(_binding_key(binding, port.port))
            else:
                self._pool.mark_allocated((port,))

    def release(self, assignment: Assignment, ports: tuple[HostPort, ...]) -> None:
        for binding, port in zip(assignment.bindings, ports, strict=False):
            if binding.port:
                self._reserved.discard(_binding_key(binding, port.port))
            else:
                self._pool.release((port,))

    def _reserve_one(self, binding: PortBinding) -> HostPort:
        if not binding.port:
            return self._pool.allocate((ServicePort(target=binding.target, transport=binding.transport),))[0]
        for number in range(binding.port, max(binding.port, binding.last) + 1):
            if self._is_free(binding, number):
                self._reserved.add(_binding_key(binding, number))
                return HostPort(target=binding.target, port=number, transport=binding.transport)
        raise _already_allocated_error(binding)

    def _is_free(self, binding: PortBinding, number: int) -> bool:
        transport, address, _ = _binding_key(binding, number)
        for other_transport, other, other_number in self._reserved:
            if (other_transport, other_number) == (transport, number) and addresses_conflict(address, other):
                return False
        return not self._pool.is_allocated(number) and _can_bind(binding, number)


def _binding_key(binding: PortBinding, number: int) -> tuple[Transport, str, int]:
    return binding.transport, binding.address or WILDCARD_ADDRESS, number


def _can_bind(binding: PortBinding, number: int) -> bool:
    """Return whether the port can be bound, that is, no other program on this machine uses it."""
    transport, address, _ = _binding_key(binding, number)
    with socket.socket(socket.AF_INET, _SOCKET_TYPES[transport]) as probe:
        if transport is Transport.TCP:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore closed connections
        try:
            probe.bind((address, number))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            raise precondition(
                f"cannot publish {enum_name(transport)} port {number} on {address}: {error.strerror}; use "
                "an address of "
                "this host"
            ) from error
    return True


def _already_allocated_error(binding: PortBinding) -> SwarmError:
    transport, address, number = _binding_key(binding, binding.port)
    if binding.last > number:
        return precondition(
            f"all {enum_name(transport)} ports from {number} to {binding.last} on {address} are already "
            "allocated; free "
            "one of them or publish on other ports"
        )
    return precondition(
        f"Bind for {address}:{number} failed: {enum_name(transport)} port {number} is already allocated; stop "
        "whatever is "
        "using it or publish on another port"
    )
