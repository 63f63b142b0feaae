"""Explains a task's closed port by naming the addresses that its program listens on instead. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address
from typing import Final

from swarmpy.model.networking.endpoints import HostPort, TargetPort
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.machine.listening_ports import Listener

_MAX_SHOWN: Final = 3


def describe_listeners(
    listeners: Iterable[Listener], ports: Collection[HostPort], closed: Collection[TargetPort]
) -> str:
    """Return where a program listens instead of on its `closed` ports; empty if it listens nowhere else.

    Args:
        ports: all of the task's ports.
    """
    missing = {number for port in ports if port.target_port in closed for number in (port.target, port.port)}
    known = {number for port in ports for number in (port.target, port.port)}
    own = sorted(listener for listener in listeners if listener.address != TASK_NAME_SERVER)
    if bound := [
        listener for listener in own if listener.port in missing and not ip_address(listener.address).is_unspecified
    ]:
        return f"the program listens on {_format(bound[0])} only: make it listen on 0.0.0.0"
    others = list(dict.fromkeys(_format(listener) for listener in own if listener.port not in known))
    if not others or not missing:
        return ""
    more = f" and {len(others) - _MAX_SHOWN} more" if len(others) > _MAX_SHOWN else ""
    return f"the program listens on {', '.join(others[:_MAX_SHOWN])}{more}"


def may_still_open(
    listeners: Iterable[Listener], closed: Collection[TargetPort], exposed: Collection[int], *, is_initializing: bool
) -> bool:
    """Return whether a closed port is one that the image exposes, so that the program may still open it.

    For example, RabbitMQ opens 4369 long before 5672. A port that is already bound, but only on loopback, is a mistake
    and does not count, except while a database runs its initialization scripts.
    """
    bound = set() if is_initializing else {listener.port for listener in listeners}
    return any(port == TargetPort(port.port) and port.port in exposed and port.port not in bound for port in closed)


def _format(listener: Listener) -> str:
    address = ip_address(listener.address)
    if address.is_unspecified:
        return f"port {listener.port}"
    return f"[{address}]:{listener.port}" if address.version == 6 else f"{address}:{listener.port}"
