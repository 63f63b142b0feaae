"""Creation of veth pairs into task namespaces."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.worker.network.link import messages, names
from swarmpy.worker.network.link.paths import MeshUnderlay
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket


@dataclass(frozen=True, slots=True)
class VethPair:
    """The task-side configuration of a veth pair.

    Args:
        inner: the interface name in the task.
        gateway: the next hop, or None on a network without egress.
    """

    inner: str
    address: IPv4Interface
    gateway: IPv4Address | None
    mac: str
    mtu: int
    namespace: Path


@dataclass(frozen=True, slots=True)
class LocalNetworkAddress:
    """A task's address on a node-local network, and that network's gateway address, which the host holds."""

    address: IPv4Address
    gateway: IPv4Interface


def configure(
    rtnl: RtnetlinkSocket,
    veth: VethPair,
    outer: str,
    *,
    beyond: IPv4Network | None = None,
    master: int = 0,
    homes: Iterable[LocalNetworkAddress] = (),
    mesh: MeshUnderlay | None = None,
) -> int:
    """Create a veth pair, configure its end in the task's namespace, and return the index of the outer end.

    Idempotent. The outer end stays down unless it is attached to a bridge (`master`).

    Args:
        beyond: the network to route via `veth.gateway`; 0.0.0.0/0 for the default route.
        homes: the task's addresses on node-local networks. The gateway of each is routed over this link, with the
            task's address on that network as the source.
        mesh: a range to route via `veth.gateway` with a smaller MTU.

    Raises:
        SwarmError: NOT_FOUND if the task has no namespace; or the kernel rejects a request.
    """
    with RtnetlinkSocket(veth.namespace) as task:
        index = _ensure_pair(rtnl, task, veth, outer, master)
        inner = task.index(veth.inner)
        requests = [
            messages.new_address(inner, veth.address, veth.inner),
            messages.set_link(inner, f"bring {veth.inner} up", up=True),
        ]
        if veth.gateway is not None:
            if veth.gateway not in veth.address.network:
                requests.append(messages.new_route(IPv4Network(veth.gateway), inner, veth.inner))
            if beyond is not None:
                requests.append(messages.new_route(beyond, inner, veth.inner, gateway=veth.gateway))
            if mesh is not None:
                size = min(mesh.mtu, veth.mtu)
                requests.append(messages.new_route(mesh.subnet, inner, veth.inner, gateway=veth.gateway, mtu=size))
        for local_address in homes:
            gateway = IPv4Network(local_address.gateway.ip)
            requests.append(messages.new_route(gateway, inner, veth.inner, source=local_address.address))
        task.run(*requests)
    return index


def _ensure_pair(rtnl: RtnetlinkSocket, task: RtnetlinkSocket, veth: VethPair, outer: str, master: int) -> int:
    """Create the veth pair unless both its ends exist, set its MTU, and return the index of the outer end."""
    existing = rtnl.get(outer)
    index = 0 if existing is None else messages.link_index(existing)
    inner = task.get(veth.inner) if index else None
    if existing is not None and inner is not None and messages.read_link(inner).peer == index:
        if messages.read_link(existing).mtu != veth.mtu:
            # Set the outer end's MTU last, so that it shows whether both ends were updated. The inner end's MTU cannot
            # show that, since the task may change it.
            task.run(messages.set_link(messages.link_index(inner), f"set the MTU of {veth.inner}", mtu=veth.mtu))
            rtnl.run(messages.set_link(index, f"set the MTU of {outer}", mtu=veth.mtu))
        return index
    if index:
        # A stale pair: its inner end has another name, or is in a namespace that is no longer this task's.
        rtnl.run(messages.delete_link(index, outer))
    try:
        descriptor = os.open(veth.namespace, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise not_found(f"no network namespace is pinned at {veth.namespace}") from error
    try:
        peer = messages.VethPeer(veth.inner, veth.mac, descriptor)
        mac = names.outer_mac(veth.address.ip)
        link = messages.NewLinkParams(outer, "veth", mtu=veth.mtu, master=master, mac=mac, up=bool(master), peer=peer)
        rtnl.run(messages.new_link(link, fine=frozenset()))
    except SwarmError as error:
        if error.code is Code.ALREADY_EXISTS:
            raise SwarmError(
                error.code, f"the interface name {veth.inner} is already in use in {veth.namespace.name}"
            ) from error
        raise
    finally:
        os.close(descriptor)
    return rtnl.index(outer)
