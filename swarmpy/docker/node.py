"""Docker's JSON documents for swarm nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.docker.optional_fields import Sparse, in_order
from swarmpy.docker.parts import Document, generic_rows, resources
from swarmpy.docker.text import timestamp
from swarmpy.docker.tls import node_tls
from swarmpy.model.node import RESOURCE_PREFIX, RUNC, RUNTIME_PREFIX, VOLUME_DRIVER_PREFIX, Node, NodeDescription
from swarmpy.model.states import word
from swarmpy.model.volume import LOCAL

if TYPE_CHECKING:
    from swarmpy.client import ConsensusMember, RootCertificate


DRIVERS: Final[Mapping[str, tuple[str, ...]]] = {
    "Log": ("fluentd", "gelf", "journald", "json-file", "local", "loki", "none", "syslog"),
    "Network": ("bridge", "host", "macvlan", "null", "overlay"),
}
"""The log and network drivers that every node has."""


def volume_drivers(described: NodeDescription) -> tuple[str, ...]:
    """Return the names of the volume drivers available on a node."""
    return (LOCAL, *_named(described, VOLUME_DRIVER_PREFIX))


def runtimes(described: NodeDescription) -> tuple[str, ...]:
    """Return the names of the runtimes that containers may choose on a node."""
    return (RUNC, *_named(described, RUNTIME_PREFIX))


def generic_resources(described: NodeDescription) -> list[Document]:
    """Return a node's generic resources, such as GPUs, as named or counted entries."""
    named = [text.partition("=") for text in _named(described, RESOURCE_PREFIX)]
    kinds = {kind for kind, _, _ in named}
    counted = (row for row in generic_rows(described.resources) if row["DiscreteResourceSpec"]["Kind"] not in kinds)
    return [*counted, *({"NamedResourceSpec": {"Kind": kind, "Value": name}} for kind, _, name in named)]


def _named(described: NodeDescription, prefix: str) -> tuple[str, ...]:
    """Return the node's capabilities that start with `prefix`, without the prefix."""
    return tuple(one.removeprefix(prefix) for one in described.capabilities if one.startswith(prefix))


def node_document(node: Node, member: ConsensusMember | None = None, roots: Sequence[RootCertificate] = ()) -> Document:
    """Return a node as `node inspect` shows it.

    Args:
        member: for a manager, its Raft status as the leader sees it.
        roots: the cluster's root certificates, among which the node's are looked up.
    """
    described = node.description
    document = {
        "ID": node.id,
        "Version": {"Index": node.version},
        "CreatedAt": timestamp(node.created_at),
        "UpdatedAt": timestamp(node.updated_at),
        "Spec": {
            "Name": node.spec.name,
            "Labels": in_order(node.spec.labels),
            "Role": word(node.spec.role),
            "Availability": word(node.spec.availability),
        },
        "Description": {
            "Hostname": described.hostname,
            "Platform": {"Architecture": described.platform.arch, "OS": described.platform.os},
            "Resources": resources(described.resources, generic_resources(described)),
            "Engine": {
                "EngineVersion": described.engine_version,
                "Labels": in_order(described.engine_labels),
                "ContainerRuntime": described.container_runtime,
                "StorageDriver": described.storage_driver,
                "Plugins": [{"Type": "Volume", "Name": name} for name in volume_drivers(described)],
            },
            "Capabilities": list(described.capabilities),
            "TLSInfo": node_tls(node.security, roots),
        },
        "Status": Sparse(
            {"State": word(node.state), "Addr": node.addr, "DataAddr": node.data_addr}, Message=node.message
        ),
    }
    manager = node.manager and {
        "Leader": node.manager.leader,
        "Reachability": "reachable" if node.manager.reachable else "unreachable",
        "Addr": node.manager.addr,
        "Learner": node.manager.learner,
        **_progress(member),
    }
    return Sparse(document, ManagerStatus=manager)


def _progress(member: ConsensusMember | None) -> Document:
    """Return a manager's replication lag and last contact, or nothing if the leader has not reported them."""
    if member is None or not member.state:
        return {}
    return {"Lag": member.lag, "LastContact": member.last_contact_s}


def with_all_drivers(document: Document) -> Document:
    """Add the built-in log and network drivers to a node's plugin list, from which dashboards offer choices."""
    engine = document["Description"]["Engine"]
    common = [{"Type": kind, "Name": name} for kind, names in DRIVERS.items() for name in names]
    engine["Plugins"] = [*common, *engine["Plugins"]]
    return document
