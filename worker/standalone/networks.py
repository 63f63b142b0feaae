"""Rules for a container's desired and actual network attachments. Pure.

The desired networks are in its config: by name until it is attached, then by id. The actual ones, with addresses, are
in `ContainerRecord.networks`. A network is either local to this node (see `local`) or a cluster network, whose
addresses the managers allocate.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping

import msgspec

from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.model.networking.network import BRIDGE, NONE, NetworkAddress, is_exclusive_mode, is_network_mode
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.validate.network import check_networks, check_standalone_options
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.ids import short_id
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.standalone.record import ContainerRecord

Networks = tuple[NetworkAttachment, ...]


def is_fully_attached(record: ContainerRecord) -> bool:
    """Return whether a container has an address on each of its configured networks."""
    attached_ids = {network.row.id for network in record.networks}
    return all(
        network.target in attached_ids or is_network_mode(network.target) for network in record.config.task.networks
    )


def exclusive_mode(record: ContainerRecord) -> str:
    """Return the container's network mode if it rules out other networks, otherwise an empty string."""
    return next((network.target for network in record.config.task.networks if is_exclusive_mode(network.target)), "")


def linked_container_ids(config: ContainerConfig) -> frozenset[str]:
    """Return the ids of the containers on the default bridge that this one links to with `--link`."""
    links = (link for network in config.task.networks if network.target == BRIDGE for link in network.links)
    return frozenset(link.partition(":")[0] for link in links)


def check_dependencies_running(config: ContainerConfig, status: Callable[[str], TaskStatus | None]) -> None:
    """Check that every container this one shares a namespace with, or links to, is running.

    Args:
        status: returns the task runner's status of a container.

    Raises:
        SwarmError: FAILED_PRECONDITION.
    """
    shared = {
        "network": config.task.neighbour,
        "PID namespace": config.host_config.pid_of,
        "IPC namespace": config.host_config.ipc_of,
    }
    for what, other in shared.items():
        found = status(other) if other else None
        if other and (found is None or not found.pid or found.state.is_stopped):
            raise precondition(f"cannot join the {what} of container {short_id(other)}, which is not running")
    for other in sorted(linked_container_ids(config)):
        found = status(other)
        if found is None or not found.pid or found.state.is_stopped:
            raise precondition(f"Cannot link to a non running container: {short_id(other)}")


def resolve_container_refs(config: ContainerConfig, find: Callable[[str], str]) -> ContainerConfig:
    """Return the config with references to other containers (shared namespaces, links) resolved to ids.

    Args:
        find: resolves a container reference to its id.
    """
    other, host_config = config.task.neighbour, config.host_config
    config = _resolve_link_refs(config, find)
    found = {name: find(ref) for name in ("pid_of", "ipc_of") if (ref := getattr(host_config, name))}
    if found:
        config = msgspec.structs.replace(config, fitting=msgspec.structs.replace(host_config, **found))
    return config.beside(find(other)) if other else config


def _resolve_link_refs(config: ContainerConfig, find: Callable[[str], str]) -> ContainerConfig:
    """Return the config with `--link` targets resolved to ids. The original reference is kept as an alias."""

    def resolved(network: NetworkAttachment) -> NetworkAttachment:
        if network.target != BRIDGE or not network.links:
            return network
        links = [(find(ref), name, ref) for ref, _, name in (link.partition(":") for link in network.links)]
        names = dict.fromkeys(f"{other}:{name}" for other, *both in links for name in both)
        return msgspec.structs.replace(network, links=tuple(names))

    task = msgspec.structs.replace(config.task, networks=tuple(map(resolved, config.task.networks)))
    return msgspec.structs.replace(config, task=task)


def add_network(record: ContainerRecord, network: NetworkAttachment) -> ContainerRecord:
    """Return the record with a network added. For a stopped container, an existing attachment is replaced.

    Raises:
        SwarmError: FAILED_PRECONDITION or INVALID_ARGUMENT if it cannot be connected; ALREADY_EXISTS if it is running
            and already connected.
    """
    has_none = not record.is_live and exclusive_mode(record) == NONE
    if not has_none and (other := exclusive_mode(record)):
        raise precondition(
            f"container {record.name} uses network mode {other}, which cannot be combined with other networks"
        )
    if problems := (*check_networks((network,), ()), *check_standalone_options((network,))):
        raise InvalidSpecError(problems)
    if is_exclusive_mode(network.target):
        raise invalid(
            f"network {network.target} can only be set when a container is created; use `swarmpy run --network`"
        )
    present, target = () if has_none else _configured_networks(record), _resolve_network_id(record, network.target)
    if target not in [attachment.target for attachment in present]:
        return _with_networks(record, (*present, network))
    if record.is_live:
        raise SwarmError(
            Code.ALREADY_EXISTS, f"container {record.name} is already connected to network {network.target}"
        )
    changed = _with_networks(
        record, tuple(network if attachment.target == target else attachment for attachment in present)
    )
    return msgspec.structs.replace(
        changed, networks=tuple(network for network in record.networks if network.row.id != target)
    )


def remove_network(record: ContainerRecord, name: str) -> ContainerRecord:
    """Return the record with a network removed. A stopped container may leave its last network, to join another.

    Raises:
        SwarmError: FAILED_PRECONDITION if the container is not on that network, or if that network is its only one and
            is a network mode that it cannot leave.
    """
    target, present = _resolve_network_id(record, name), _configured_networks(record)
    rest = tuple(attachment for attachment in present if attachment.target != target)
    if len(rest) == len(present):
        raise precondition(f"container {record.name} is not connected to network {name}")
    if not rest and not record.is_live and not is_exclusive_mode(target):
        rest = (NetworkAttachment(target=NONE),)
    if not rest and is_network_mode(target):
        raise precondition(
            f"{name} is the only network of container {record.name}; connect it to another network first, or create "
            "it with --network none"
        )
    left = _with_networks(record, rest)
    return msgspec.structs.replace(
        left, networks=tuple(network for network in record.networks if network.row.id != target)
    )


def with_addresses(
    record: ContainerRecord, local: Mapping[str, TaskNetworkAttachment], allocated: Iterable[TaskNetworkAttachment]
) -> ContainerRecord:
    """Return the record with the allocated addresses for all its networks filled in.

    Args:
        local: addresses on local networks, keyed by the network reference in the config.
        allocated: addresses on cluster networks, in config order.
    """
    rest = iter(allocated)
    networks, attachments = [], []
    for network in record.config.task.networks:
        if not is_network_mode(network.target):
            attachments.append(local[network.target] if network.target in local else next(rest))
            network = msgspec.structs.replace(network, target=attachments[-1].row.id)
        networks.append(network)
    # Clients may refer to one network twice: by id as the network mode, and by name with the endpoint's settings.
    distinct = tuple({network.target: network for network in networks}.values())
    return msgspec.structs.replace(
        _with_networks(record, distinct),
        networks=tuple({attachment.row.id: attachment for attachment in attachments}.values()),
    )


def with_cluster_networks_only(record: ContainerRecord, local: Container[str]) -> ContainerRecord:
    """Return the record with only its cluster networks, for reporting to the managers.

    Args:
        local: the references or ids of its local networks.
    """
    cluster_networks = tuple(
        network
        for network in record.config.task.networks
        if network.target not in local and not is_network_mode(network.target)
    )
    return msgspec.structs.replace(_with_networks(record, cluster_networks), networks=cluster_attachments(record))


def cluster_attachments(record: ContainerRecord) -> tuple[TaskNetworkAttachment, ...]:
    """Return a container's attachments to cluster networks."""
    return tuple(network for network in record.networks if not network.own)


def has_address_conflict(record: ContainerRecord, others: Iterable[ContainerRecord]) -> bool:
    """Return whether another container holds one of this container's static addresses on a cluster network."""
    attachments = [attached for other in others for attached in cluster_attachments(other)]
    held = {(name, attached.address) for attached in attachments for name in (attached.row.id, attached.row.name)}
    return any((network.target, network.address) in held for network in record.config.task.networks)


def detach_from_cluster(record: ContainerRecord) -> ContainerRecord:
    """Return the record detached from all cluster networks.

    Its config then refers to them by name, so it can reattach later, even in another cluster.
    """
    names = {attachment.row.id: attachment.row.name for attachment in cluster_attachments(record)}
    networks = tuple(
        msgspec.structs.replace(network, target=names.get(network.target, network.target))
        for network in record.config.task.networks
    )
    local = tuple(network for network in record.networks if network.own)
    return msgspec.structs.replace(_with_networks(record, networks), networks=local)


def with_attached_networks_only(record: ContainerRecord) -> ContainerRecord:
    """Return the record with its configured networks limited to those on which it has an address."""
    attached_ids = {network.row.id for network in record.networks}
    networks = (
        network
        for network in record.config.task.networks
        if network.target in attached_ids or is_network_mode(network.target)
    )
    return _with_networks(record, tuple(networks))


def to_container_attachment(record: ContainerRecord) -> ContainerAttachment:
    """Return the `ContainerAttachment` to report to the managers. It lists cluster networks only."""
    cluster_record = with_cluster_networks_only(record, {network.row.id for network in record.networks if network.own})
    return ContainerAttachment(
        id=cluster_record.id,
        name=cluster_record.name,
        networks=cluster_record.config.task.networks,
        running=cluster_record.is_running,
        addresses=tuple(
            NetworkAddress(network_id=network.row.id, address=network.address) for network in cluster_record.networks
        ),
    )


def _configured_networks(record: ContainerRecord) -> Networks:
    return record.config.task.networks or (NetworkAttachment(target=BRIDGE),)


def _resolve_network_id(record: ContainerRecord, name: str) -> str:
    """Resolve `name` to a network id if the container is attached to that network; otherwise return `name`."""
    return next(
        (
            network.row.id
            for network in record.networks
            if name in (network.row.name, network.row.id, short_id(network.row.id))
        ),
        name,
    )


def _with_networks(record: ContainerRecord, networks: Networks) -> ContainerRecord:
    task = msgspec.structs.replace(record.config.task, networks=networks)
    return msgspec.structs.replace(record, config=msgspec.structs.replace(record.config, task=task))
