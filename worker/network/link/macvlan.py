"""macvlan networks: each task gets a macvlan on a parent interface of the host, and appears on the LAN as its own host.

The macvlan is created inside the task's namespace and is destroyed with it, so it never appears on the host. A missing
VLAN parent (such as `eth0.50`) is created on the host, tagged with the node's link group, and deleted when its last
task leaves.

Deleting a parent also deletes its macvlans. `repair` recreates them once an interface of that name exists again.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Final

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.networking.network import derive_mac_address
from swarmpy.worker.machine import namespace
from swarmpy.worker.network.link import macvlan_messages, messages, sysctl
from swarmpy.worker.network.link.macvlan_messages import Macvlan
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket

_VLAN: Final = re.compile(r"(?P<parent>.+)\.(?P<number>[1-9]\d{0,3})")
_LAST_VLAN: Final = 4094
_ANYWHERE: Final = IPv4Network("0.0.0.0/0")
_KIND: Final = "macvlan"

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class MacvlanConfig:
    """The configuration of a task's macvlan interface.

    Args:
        inner: the interface name in the task.
        parent: the host interface on the LAN.
        gateway: the LAN router for the task's default route; None if its default route is elsewhere.
        mac: the MAC address; derived from the IP address if empty.
        mtu: the requested MTU; 0 for the parent's.
    """

    inner: str
    parent: str
    address: IPv4Interface
    gateway: IPv4Address | None = None
    mode: str = "bridge"
    mac: str = ""
    mtu: int = 0


@dataclass(slots=True)
class _TrackedMacvlan:
    """A macvlan that this node has given to a task.

    It records the index that the parent interface had when the macvlan was created (0 until then), and whether the loss
    of the macvlan has been logged.
    """

    berth: MacvlanConfig
    parent: int = 0
    is_lost: bool = False


class MacvlanManager:
    """Manages the macvlan interfaces of a node's tasks. All methods are idempotent."""

    def __init__(self, host: RtnetlinkSocket, config: NodeNetworkConfig) -> None:
        """Create the manager.

        Args:
            host: an rtnetlink socket in the namespace of the parent interfaces.
        """
        self._host = host
        self._config = config
        self.group = int(config.key[:7], 16) + 1
        """The link group that marks the VLAN interfaces created by this node."""
        self._tracked: dict[str, dict[str, _TrackedMacvlan]] = {}  # by task and interface

    def reattach(self, task_id: str, macvlans: Collection[MacvlanConfig]) -> None:
        """Reattach to the macvlans that a previous worker gave a task. `repair` recreates any that are missing."""
        self._tracked[task_id] = {macvlan.inner: _TrackedMacvlan(macvlan) for macvlan in macvlans}

    def join(self, task_id: str, macvlan: MacvlanConfig) -> None:
        """Create a macvlan in a task's namespace.

        Raises:
            SwarmError: FAILED_PRECONDITION if the parent does not exist; NOT_FOUND if the task has no namespace; or the
                kernel rejects a request.
        """
        tracked = self._tracked.setdefault(task_id, {})[macvlan.inner] = _TrackedMacvlan(macvlan)
        parent = self._parent(macvlan.parent)
        path = self._config.namespace(task_id)
        with RtnetlinkSocket(path) as task:
            existing = task.get(macvlan.inner)
            if existing is not None and not _is_on(existing, parent):
                task.run(messages.delete_link(messages.link_index(existing), macvlan.inner))
                existing = None
            if existing is None:
                self._make(task_id, macvlan, parent)
                # Send a gratuitous ARP on link-up, so that switches learn the address's new location.
                namespace.open_in(path, lambda: sysctl.write({f"net/ipv4/conf/{macvlan.inner}/arp_notify": "1"}))
            index = task.index(macvlan.inner)
            requests = [
                messages.new_address(index, macvlan.address, macvlan.inner),
                messages.set_link(index, f"bring {macvlan.inner} up", up=True),
            ]
            if macvlan.gateway is not None:
                requests.append(messages.new_route(_ANYWHERE, index, macvlan.inner, gateway=macvlan.gateway))
            task.run(*requests)
        tracked.parent = parent.index

    def leave(self, task_id: str, inner: str = "") -> None:
        """Delete a task's macvlan `inner`, or all of them if `inner` is empty. Missing ones are ignored.

        They would also be destroyed with the namespace, but only later. Until then, a replacement task with the same
        MAC address could not use the same parent.
        """
        tracked = self._tracked.get(task_id, {})
        left = [name for name in tracked if inner in ("", name)]
        path = self._config.namespace(task_id)
        if left and namespace.is_pinned(path):
            with RtnetlinkSocket(path) as task:
                found = [(index, name) for name in left if (index := task.find(name))]
                task.run(*(messages.delete_link(index, name) for index, name in found))
        parents = {tracked.pop(name).berth.parent for name in left}
        if not tracked:
            self._tracked.pop(task_id, None)
        if any(map(_VLAN.fullmatch, parents)):
            self._drop_unused()

    def repair(self) -> None:
        """Recreate the macvlans whose parent was deleted and has reappeared."""
        parents = {name: self._host.find(name) for name in self._used_parents()}
        for task_id, existing in self._tracked.items():
            for tracked in [*existing.values()]:
                if not tracked.parent or tracked.parent != parents[tracked.berth.parent]:
                    self._rejoin(task_id, tracked)

    def sweep(self, tasks: Collection[str]) -> None:
        """Forget all tasks not in `tasks`, and delete the VLAN interfaces that only they used."""
        self._tracked = {task_id: existing for task_id, existing in self._tracked.items() if task_id in tasks}
        self._drop_unused()

    def _rejoin(self, task_id: str, tracked: _TrackedMacvlan) -> None:
        try:
            self.join(task_id, tracked.berth)
        except SwarmError as error:
            if not tracked.is_lost:
                log.warning("macvlan_repair_failed", task=task_id, parent=tracked.berth.parent, error=error.message)
            self._tracked[task_id][tracked.berth.inner].is_lost = True

    def _used_parents(self) -> set[str]:
        return {tracked.berth.parent for existing in self._tracked.values() for tracked in existing.values()}

    def _parent(self, name: str) -> messages.Link:
        """Return the host interface with this name, creating it if it is a missing VLAN interface."""
        found = self._host.get(name)
        if found is None and (vlan := _VLAN.fullmatch(name)) and int(vlan["number"]) <= _LAST_VLAN:
            below = self._existing(self._host.get(vlan["parent"]), vlan["parent"])
            self._host.run(macvlan_messages.new_vlan(name, below.index, int(vlan["number"]), self.group))
            found = self._host.get(name)
        return self._existing(found, name)

    def _existing(self, found: bytes | None, name: str) -> messages.Link:
        if found is None:
            raise precondition(f"this node has no interface {name or 'configured'} to use as the macvlan parent")
        return messages.read_link(found)

    def _make(self, task_id: str, macvlan: MacvlanConfig, parent: messages.Link) -> None:
        descriptor = os.open(self._config.namespace(task_id), os.O_RDONLY | os.O_CLOEXEC)
        try:
            mac = macvlan.mac or derive_mac_address(macvlan.address.ip)
            mtu = min(macvlan.mtu or parent.mtu, parent.mtu)
            link = Macvlan(macvlan.inner, parent.index, macvlan.mode, mac, mtu, descriptor)
            self._host.run(macvlan_messages.new_macvlan(link))
        finally:
            os.close(descriptor)

    def _drop_unused(self) -> None:
        """Delete the VLAN interfaces that this node created and no task uses any more."""
        rows = [row for row in self._host.dump(messages.dump(messages.GET_LINK)) if self._is_ours(row)]
        unused = [link for link in map(messages.read_link, rows) if link.name not in self._used_parents()]
        self._host.run(*(messages.delete_link(link.index, link.name) for link in unused))

    def _is_ours(self, row: bytes) -> bool:
        return macvlan_messages.link_group(row) == self.group


def _is_on(row: bytes, parent: messages.Link) -> bool:
    """Return whether a link is a macvlan on `parent`.

    If `parent` is itself a macvlan, the kernel attaches the link to the interface below `parent` instead.
    """
    link = messages.read_link(row)
    return link.kind == _KIND and link.peer == (parent.peer if parent.kind == _KIND else parent.index)
