"""Resolution of the listen, advertise and data path addresses that the user gives for a node."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

import grpc
import msgspec

from swarmpy.api.v1 import node_pb2, node_pb2_grpc
from swarmpy.daemon.node_address import address_family, is_local_address
from swarmpy.errors import InvalidSpecError, Problem, precondition
from swarmpy.rpc.dial import manager_channel
from swarmpy.rpc.status import connect_failure_reason, to_error
from swarmpy.security.identity import Identity
from swarmpy.util.addresses import Address, parse_address
from swarmpy.worker.machine import interfaces
from swarmpy.worker.machine.host import NodeEnvironment

RESOLVE_TIMEOUT_S: Final = 5.0
CONTACT_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True)
class AddressOptions:
    """The address options of `init` and `join`. An empty value defaults to the node's own address."""

    advertise: str = ""
    listen: str = ""
    data_path: str = ""


def control_addresses(addresses: AddressOptions, node_env: NodeEnvironment) -> tuple[Address, Address]:
    """Return the manager's advertise and listen addresses.

    Without a listen address, the manager listens on the advertised port. Otherwise the advertised port defaults to the
    listen port.
    """
    if not addresses.listen:
        advertise = parse_address(addresses.advertise or node_env.addr, "the advertised address")
        return advertise, Address(node_env.addr, advertise.port)
    listen = parse_address(addresses.listen, "the listen address")
    return parse_address(addresses.advertise or node_env.addr, "the advertised address", listen.port), listen


def check_data_path(addresses: AddressOptions, node_env: NodeEnvironment) -> None:
    """Raise FAILED_PRECONDITION if the data path address differs from the one swarmpyd was started with."""
    if addresses.data_path and addresses.data_path != node_env.public_addr:
        raise precondition(
            f"the data path address must match the one swarmpyd was started with ({node_env.public_addr}); to change "
            f"it, start swarmpyd with --data-addr {addresses.data_path}"
        )


def with_addresses(identity: Identity, addresses: AddressOptions, node_env: NodeEnvironment) -> Identity:
    """Return the identity with this node as the only known manager, and with the new addresses if any are given."""
    if addresses.advertise or addresses.listen:
        advertise, listen = control_addresses(addresses, node_env)
        identity = msgspec.structs.replace(identity, advertise_addr=str(advertise), listen_addr=str(listen))
    return msgspec.structs.replace(identity, managers=(identity.advertise_addr,))


async def require_manager_at(identity: Identity, address: str) -> None:
    """Raise FAILED_PRECONDITION unless a manager of this node's cluster responds at `address`. It needs no quorum."""
    async with manager_channel(identity, address) as channel:
        try:
            await node_pb2_grpc.HealthStub(channel).Check(node_pb2.HealthRequest(), timeout=CONTACT_TIMEOUT_S)
        except grpc.RpcError as error:
            cause = connect_failure_reason(error) or to_error(error).message
            raise precondition(
                f"no manager of this swarm responds at {address} ({cause}): `swarmpy info` on a manager shows its "
                "address, and firewalls must allow this node to reach it"
            ) from error


async def resolve_addresses(addresses: AddressOptions) -> AddressOptions:
    """Replace interface names such as `eth0` with their addresses, as Docker does.

    If the advertise address belongs to this machine, it is also the default listen address.

    Raises:
        SwarmError: INVALID_ARGUMENT if a name is neither an interface nor a resolvable host.
    """
    advertise = await _resolve_address("advertise_addr", addresses.advertise)
    is_local = bool(advertise) and is_local_address(parse_address(advertise, "advertise_addr").host)
    return AddressOptions(
        advertise=advertise,
        listen=await _resolve_address("listen_addr", addresses.listen) or (advertise if is_local else ""),
        data_path=await _resolve_address("data_path_addr", addresses.data_path),
    )


async def _resolve_address(field: str, text: str) -> str:
    host = parse_address(text, field).host if text else ""
    if not host or address_family(host) is not None:
        return text
    if host in interfaces.names():
        address = interfaces.address_of(host)
        if address is None:
            message = f"the interface {host} has no IPv4 address: specify another interface or an address"
            raise InvalidSpecError([Problem(field, message)])
        return text.replace(host, address, 1)
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT_S):
            await asyncio.get_running_loop().getaddrinfo(host, None)
    except (OSError, TimeoutError) as error:
        known = ", ".join(interfaces.names())
        message = f"{host!r} is neither an interface of this machine (available: {known}) nor a resolvable hostname"
        raise InvalidSpecError([Problem(field, message)]) from error
    return text
