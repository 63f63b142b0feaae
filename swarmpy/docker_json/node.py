"""Docker's JSON documents for swarm nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from swarmpy.docker_json.cluster import node_tls
from swarmpy.docker_json.fragments import Document, generic_rows, resources_document
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.cluster.node import (
    DEFAULT_RUNTIME_PREFIX,
    RESOURCE_PREFIX,
    RUNC,
    RUNTIME_PREFIX,
    VOLUME_DRIVER_PREFIX,
    Node,
    NodeDescription,
    NodeMesh,
)
from swarmpy.model.networking.mesh import MeshReport
from swarmpy.model.reports.results import ConsensusMember, RootCertificate
from swarmpy.model.states import enum_name
from swarmpy.model.storage.volume import LOCAL
from swarmpy.util.template.optional_fields import OmitEmptyDocument, sorted_by_key

DRIVERS: Final[Mapping[str, tuple[str, ...]]] = {
    "Log": ("fluentd", "gelf", "journald", "json-file", "local", "loki", "none", "syslog"),
    "Network": ("bridge", "host", "macvlan", "null", "overlay"),
}
"""The log and network drivers that every node has."""


def volume_drivers(description: NodeDescription) -> tuple[str, ...]:
    """Return the names of the volume drivers available on a node."""
    return (LOCAL, *_capabilities_with_prefix(description, VOLUME_DRIVER_PREFIX))


def runtimes(description: NodeDescription) -> tuple[str, ...]:
    """Return the names of the runtimes that containers may choose on a node."""
    return (RUNC, *_capabilities_with_prefix(description, RUNTIME_PREFIX))


def default_runtime(description: NodeDescription) -> str:
    """Return the name of the runtime of a node's containers that choose none."""
    return next(iter(_capabilities_with_prefix(description, DEFAULT_RUNTIME_PREFIX)), RUNC)


def generic_resources(description: NodeDescription) -> list[Document]:
    """Return a node's generic resources, such as GPUs, as named or counted entries."""
    named = [text.partition("=") for text in _capabilities_with_prefix(description, RESOURCE_PREFIX)]
    kinds = {kind for kind, _, _ in named}
    counted = (row for row in generic_rows(description.resources) if row["DiscreteResourceSpec"]["Kind"] not in kinds)
    return [*counted, *({"NamedResourceSpec": {"Kind": kind, "Value": name}} for kind, _, name in named)]


def _capabilities_with_prefix(description: NodeDescription, prefix: str) -> tuple[str, ...]:
    """Return the node's capabilities that start with `prefix`, without the prefix."""
    return tuple(
        capability.removeprefix(prefix) for capability in description.capabilities if capability.startswith(prefix)
    )


def node_document(node: Node, member: ConsensusMember | None = None, roots: Sequence[RootCertificate] = ()) -> Document:
    """Return a node as `node inspect` shows it.

    Args:
        member: for a manager, its Raft status as the leader sees it.
        roots: the cluster's root certificates, among which the node's are looked up.
    """
    description = node.description
    document = {
        "ID": node.id,
        "Version": {"Index": node.version},
        "CreatedAt": format_timestamp(node.created_at),
        "UpdatedAt": format_timestamp(node.updated_at),
        "Spec": {
            "Name": node.spec.name,
            "Labels": sorted_by_key(node.spec.labels),
            "Role": enum_name(node.spec.role),
            "Availability": enum_name(node.spec.availability),
        },
        "Description": {
            "Hostname": description.hostname,
            "Platform": {"Architecture": description.platform.arch, "OS": description.platform.os},
            "Resources": resources_document(description.resources, generic_resources(description)),
            "Engine": {
                "EngineVersion": description.engine_version,
                "Labels": sorted_by_key(description.engine_labels),
                "ContainerRuntime": description.container_runtime,
                "StorageDriver": description.storage_driver,
                "Plugins": [{"Type": "Volume", "Name": name} for name in volume_drivers(description)],
            },
            "Capabilities": list(description.capabilities),
            "TLSInfo": node_tls(node.security, roots),
        },
        "Status": OmitEmptyDocument(
            {"State": enum_name(node.state), "Addr": node.addr, "DataAddr": node.data_addr},
            Message=node.message,
            Absence=node.absence and {"Since": format_timestamp(node.absence.since), "Cause": node.absence.cause.value},
        ),
    }
    manager = node.manager and {
        "Leader": node.manager.leader,
        "Reachability": "reachable" if node.manager.reachable else "unreachable",
        "Addr": node.manager.addr,
        "Learner": node.manager.learner,
        **_replication_status(member),
    }
    return OmitEmptyDocument(document, ManagerStatus=manager, Mesh=node.mesh and _mesh_status(node, node.mesh))


def _mesh_status(node: Node, mesh: NodeMesh) -> Document:
    report = node.description.mesh or MeshReport()
    return OmitEmptyDocument(
        {"State": node.mesh_text, "Addr": mesh.address, "PublicKey": mesh.public_key},
        Endpoints=list(node.mesh_endpoints),
        LinkMTU=report.underlay_mtu,
        Driver=report.driver.value,
        Message=node.mesh_message,
    )


def _replication_status(member: ConsensusMember | None) -> Document:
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
