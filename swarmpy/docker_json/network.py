"""Docker-style list rows and JSON documents for networks."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document, to_cidr
from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.docker_json.timestamps import ZERO_TIME, format_timestamp
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import (
    BRIDGE,
    HOST,
    NONE,
    PARENT,
    PREDEFINED,
    Network,
    NetworkAddress,
    NetworkRow,
    NetworkSpec,
)
from swarmpy.model.old_formats import ipv6_choice
from swarmpy.model.states import NetworkDriver, TaskState, enum_name
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.parsing.ports import protocol_name
from swarmpy.util.ids import short_id
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument, sorted_by_key


@dataclass(frozen=True)
class NetworkView:
    """A network as shown to users: a cluster network, a node-local one (`is_own`), or a predefined one."""

    id: str
    spec: NetworkSpec
    driver: str
    scope: str
    network: Network | None = None
    is_own: bool = False

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def is_predefined(self) -> bool:
        return self.id in PREDEFINED


def cluster_network_view(network: Network) -> NetworkView:
    """Return the `NetworkView` for a network in the cluster's store."""
    local = network.spec.driver is NetworkDriver.BRIDGE
    return NetworkView(network.id, network.spec, enum_name(network.spec.driver), "local" if local else "swarm", network)


def local_network_view(network: Network) -> NetworkView:
    """Return the `NetworkView` for a node-local network."""
    driver = "null" if network.spec.config_only else enum_name(network.spec.driver)
    return NetworkView(network.id, network.spec, driver, "local", network, is_own=True)


def network_view_from_row(row: NetworkRow) -> NetworkView:
    """Return the `NetworkView` for a cluster network from the partial information that a worker has."""
    driver = NetworkDriver.BRIDGE if row.local else NetworkDriver.OVERLAY
    options = {PARENT: row.parent} if row.parent else {}
    driver = NetworkDriver.MACVLAN if row.is_lan else driver
    spec = NetworkSpec(name=row.name, driver=driver, internal=row.internal, options=options, ipv6=row.ipv6)
    return cluster_network_view(Network(id=row.id, spec=spec, subnet=row.subnet, gateway=row.gateway, vni=row.vni))


def predefined_networks() -> tuple[NetworkView, ...]:
    """Return the predefined networks (bridge, host, none), whose IDs are their names."""
    drivers = {BRIDGE: "bridge", HOST: "host", NONE: "null"}
    return tuple(NetworkView(name, NetworkSpec(name=name), driver, "local") for name, driver in drivers.items())


def network_row(view: NetworkView, *, no_trunc: bool) -> dict[str, Any]:
    """Return a row of `network ls`."""
    return {
        "ID": short_id(view.id, no_trunc=no_trunc),
        "Name": view.name,
        "Driver": view.driver,
        "Scope": view.scope,
        "IPv4": view.name not in (HOST, NONE),
        "IPv6": bool(ipv6_choice(view.spec)),
        "Internal": view.spec.internal,
        "Labels": sorted_by_key(view.spec.labels),
        "CreatedAt": format_timestamp(view.network.created_at) if view.network else "",
    }


def network_document(view: NetworkView, containers: Iterable[ContainerAttachment] = ()) -> Document:
    """Return a network as `network inspect` shows it, including the attached containers."""
    network, spec = view.network, view.spec
    document: Document = {"Name": view.name, "Id": view.id, "Created": ZERO_TIME}
    config: Document = {}
    if network is not None:
        document |= {
            "Created": format_timestamp(network.created_at) or ZERO_TIME,
            "Version": {"Index": network.version},
        }
        config = {
            "Subnet": network.subnet or (spec.subnet if spec.config_only else ""),
            "IPRange": spec.ip_range,
            "Gateway": network.gateway or spec.gateway,
            "AuxiliaryAddresses": spec.aux_addresses,
        }
    document |= {
        "Scope": view.scope,
        "Driver": view.driver,
        "EnableIPv4": view.name not in (HOST, NONE),
        "EnableIPv6": bool(ipv6_choice(spec)),
        "IPAM": {
            "Driver": "default",
            "Options": None,
            "Config": [OmitEmptyDocument(**config)] if config.get("Subnet") else [],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": False,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": spec.config_only,
        "Containers": FreeFormMapping(
            {row.id: _container(row, view.id, config.get("Subnet", "")) for row in containers}
        ),
        "Options": _options(view),
        "Labels": sorted_by_key(spec.labels),
    }
    if network is not None and network.problem:
        document["Problem"] = network.problem
    return document


def with_ignored_settings(document: Document, spec: NetworkSpec) -> Document:
    """Add ignored settings to a network's document, and return it. These are requested settings that have no effect."""
    given = JsonObject(json.loads(spec.given or "{}"))
    ipam = given.get_object("IPAM")
    document["Options"] |= given.get_string_map("Options")
    document["IPAM"]["Options"] = ipam.get_string_map("Options") or None
    document["IPAM"]["Config"] += ipam.get_list("Config")
    return document


def _container(row: ContainerAttachment, network_id: str, subnet: str) -> Document:
    address = _address(row.addresses, network_id)
    return {"Name": row.name, "NodeID": row.node_id, "IPv4Address": to_cidr(address, subnet) if address else ""}


def service_documents(
    network_id: str, services: Iterable[Service], tasks: Sequence[Task], nodes: Mapping[str, Node]
) -> Document:
    """Return services with their virtual address and their tasks on one network, by name."""
    return {
        service.name: {
            "VIP": _address(service.endpoint.vips, network_id),
            "Ports": [f"Target: {p.target}, Publish: {p.published}/{protocol_name(p)}" for p in service.endpoint.ports],
            "Tasks": [
                _task(service, task, network_id, nodes)
                for task in sorted(tasks, key=lambda t: (t.slot_id, t.id))
                if task.service_id == service.id and not task.state.is_stopped and _address(task.networks, network_id)
            ],
        }
        for service in sorted(services, key=lambda s: s.name)
    }


def members_document(
    network_id: str, services: Iterable[Service], tasks: Iterable[Task], nodes: Iterable[Node]
) -> Document:
    """Return the services on a network with their running tasks, and the nodes that those tasks run on."""
    by_id = {service.id: service for service in services}
    hosts = {node.id: node for node in nodes}
    rows = {service.id: _service_row(network_id, service) for service in by_id.values()}
    peers: dict[str, Document] = {}
    for task in tasks:
        address = next((network.address for network in task.networks if network.network_id == network_id), "")
        node = hosts.get(task.node_id)
        if not address or node is None or task.state is not TaskState.RUNNING or task.service_id not in rows:
            continue
        peers[node.id] = {"Name": node.name, "IP": node.addr}
        rows[task.service_id]["Tasks"].append(
            {
                "Name": f"{by_id[task.service_id].name}.{task.slot or task.node_id}.{task.id}",
                "EndpointID": to_docker_id(task.id),
                "EndpointIP": address,
                "Info": {"Host IP": node.addr},
            }
        )
    return {"Peers": list(peers.values()), "Services": {by_id[key].name: row for key, row in rows.items()}}


def _service_row(network_id: str, service: Service) -> dict[str, Any]:
    return {
        "VIP": next((vip.address for vip in service.endpoint.vips if vip.network_id == network_id), ""),
        "Ports": [f"Target: {port.target}, Publish: {port.published}" for port in service.endpoint.ports],
        "LocalLBIndex": 0,
        "Tasks": [],
    }


def _task(service: Service, task: Task, network_id: str, nodes: Mapping[str, Node]) -> Document:
    node = nodes.get(task.node_id)
    return {
        "Name": f"{service.name}.{task.slot_id}.{task.id}",
        "EndpointIP": _address(task.networks, network_id),
        "Info": {"Host IP": node.data_addr if node else ""},
    }


def _address(addresses: Iterable[NetworkAddress], network_id: str) -> str:
    return next((a.address for a in addresses if a.network_id == network_id), "")


def _options(view: NetworkView) -> Document:
    options = sorted_by_key(view.spec.options)
    if view.network is not None and view.network.vni:
        options["com.docker.network.driver.overlay.vxlanid_list"] = str(view.network.vni)
    return options
