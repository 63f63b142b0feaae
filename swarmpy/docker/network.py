"""Docker-style list rows and JSON documents for networks."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from swarmpy.docker.fields import Fields
from swarmpy.docker.optional_fields import Sparse, UserKeyedDict, in_order
from swarmpy.docker.parts import Document, with_mask
from swarmpy.docker.text import NEVER, timestamp
from swarmpy.ids import short_id
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.network import (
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
from swarmpy.model.node import Node
from swarmpy.model.service import Service
from swarmpy.model.states import NetworkDriver, word
from swarmpy.model.task import Task
from swarmpy.notation.ports import protocol_word


@dataclass(frozen=True)
class Listed:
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


def of_cluster(network: Network) -> Listed:
    """Return the `Listed` for a network in the cluster's store."""
    local = network.spec.driver is NetworkDriver.BRIDGE
    return Listed(network.id, network.spec, word(network.spec.driver), "local" if local else "swarm", network)


def of_node(network: Network) -> Listed:
    """Return the `Listed` for a node-local network."""
    driver = "null" if network.spec.config_only else word(network.spec.driver)
    return Listed(network.id, network.spec, driver, "local", network, is_own=True)


def of_row(row: NetworkRow) -> Listed:
    """Return the `Listed` for a cluster network from the partial information that a worker has."""
    driver = NetworkDriver.BRIDGE if row.local else NetworkDriver.OVERLAY
    options = {PARENT: row.parent} if row.parent else {}
    driver = NetworkDriver.MACVLAN if row.is_lan else driver
    spec = NetworkSpec(name=row.name, driver=driver, internal=row.internal, options=options)
    return of_cluster(Network(id=row.id, spec=spec, subnet=row.subnet, gateway=row.gateway, vni=row.vni))


def predefined() -> tuple[Listed, ...]:
    """Return the predefined networks (bridge, host, none), whose IDs are their names."""
    drivers = {BRIDGE: "bridge", HOST: "host", NONE: "null"}
    return tuple(Listed(name, NetworkSpec(name=name), driver, "local") for name, driver in drivers.items())


def network_row(one: Listed, *, no_trunc: bool) -> dict[str, Any]:
    """Return a row of `network ls`."""
    return {
        "ID": short_id(one.id, no_trunc=no_trunc),
        "Name": one.name,
        "Driver": one.driver,
        "Scope": one.scope,
        "IPv4": one.name not in (HOST, NONE),
        "IPv6": False,
        "Internal": one.spec.internal,
        "Labels": in_order(one.spec.labels),
        "CreatedAt": timestamp(one.network.created_at) if one.network else "",
    }


def network_document(one: Listed, containers: Iterable[ContainerAttachment] = ()) -> Document:
    """Return a network as `network inspect` shows it, with containers that are on it."""
    network, spec = one.network, one.spec
    document: Document = {"Name": one.name, "Id": one.id, "Created": NEVER}
    config: Document = {}
    if network is not None:
        document |= {"Created": timestamp(network.created_at) or NEVER, "Version": {"Index": network.version}}
        config = {
            "Subnet": network.subnet or (spec.subnet if spec.config_only else ""),
            "IPRange": spec.ip_range,
            "Gateway": network.gateway or spec.gateway,
            "AuxiliaryAddresses": spec.aux_addresses,
        }
    document |= {
        "Scope": one.scope,
        "Driver": one.driver,
        "EnableIPv4": one.name not in (HOST, NONE),
        "EnableIPv6": False,
        "IPAM": {
            "Driver": "default",
            "Options": None,
            "Config": [Sparse(**config)] if config.get("Subnet") else [],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": False,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": spec.config_only,
        "Containers": UserKeyedDict({row.id: _container(row, one.id, config.get("Subnet", "")) for row in containers}),
        "Options": _options(one),
        "Labels": in_order(spec.labels),
    }
    if network is not None and network.problem:
        document["Problem"] = network.problem
    return document


def as_asked(document: Document, spec: NetworkSpec) -> Document:
    """Add the settings that the client requested but that have no effect to a network's document, and return it."""
    given = Fields(json.loads(spec.given or "{}"))
    ipam = given.fields("IPAM")
    document["EnableIPv6"] = given.flag("EnableIPv6")
    document["Options"] |= given.pairs("Options")
    document["IPAM"]["Options"] = ipam.pairs("Options") or None
    document["IPAM"]["Config"] += ipam.items("Config")
    return document


def _container(row: ContainerAttachment, network_id: str, subnet: str) -> Document:
    address = _address(row.addresses, network_id)
    return {"Name": row.name, "NodeID": row.node_id, "IPv4Address": with_mask(address, subnet) if address else ""}


def service_documents(
    network_id: str, services: Iterable[Service], tasks: Sequence[Task], nodes: Mapping[str, Node]
) -> Document:
    """Return services with their virtual address and their tasks on one network, by name."""
    return {
        service.name: {
            "VIP": _address(service.endpoint.vips, network_id),
            "Ports": [f"Target: {p.target}, Publish: {p.published}/{protocol_word(p)}" for p in service.endpoint.ports],
            "Tasks": [
                _task(service, task, network_id, nodes)
                for task in sorted(tasks, key=lambda t: (t.place, t.id))
                if task.service_id == service.id and not task.state.is_stopped and _address(task.networks, network_id)
            ],
        }
        for service in sorted(services, key=lambda s: s.name)
    }


def _task(service: Service, task: Task, network_id: str, nodes: Mapping[str, Node]) -> Document:
    node = nodes.get(task.node_id)
    return {
        "Name": f"{service.name}.{task.place}.{task.id}",
        "EndpointIP": _address(task.networks, network_id),
        "Info": {"Host IP": node.data_addr if node else ""},
    }


def _address(addresses: Iterable[NetworkAddress], network_id: str) -> str:
    return next((a.address for a in addresses if a.network_id == network_id), "")


def _options(one: Listed) -> Document:
    options = in_order(one.spec.options)
    if one.network is not None and one.network.vni:
        options["com.docker.network.driver.overlay.vxlanid_list"] = str(one.network.vni)
    return options
