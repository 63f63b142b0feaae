"""Planning of a migration from Docker Swarm: the objects to create, and the steps left to the user."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Final

import msgspec

from swarmpy.deploy.adopt_swarm.docker_engine import DockerSwarm, Document
from swarmpy.docker_json.configs_secrets import parse_data_spec
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.network_request import parse_network_request
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.errors import SwarmError
from swarmpy.model.deploys.port_rules import adoption_labels
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.service_spec import NetworkAttachment, ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of

_OVERLAY_OPTION_PREFIX: Final = "com.docker.network.driver.overlay."
"""The prefix of network options that Docker adds by itself."""


@dataclass(frozen=True)
class ExistingObjects:
    """The names of the objects that already exist in this cluster; `nodes` maps node names to their labels."""

    networks: Set[str] = frozenset()
    configs: Set[str] = frozenset()
    secrets: Set[str] = frozenset()
    services: Set[str] = frozenset()
    nodes: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


@dataclass(frozen=True)
class SwarmMigrationPlan:
    """A migration plan: the networks, configs and services to create, and what remains to be done.

    Attributes:
        labels: the labels to add, by node name.
        secrets: secrets that are missing here.
        volumes: named volumes whose data is still in Docker.
        waiting: services that are postponed because of those secrets or volumes.
        left: a message for each object that cannot be migrated.
        absent_nodes: labelled nodes that have not joined this cluster yet.
        held: the ports that the services publish.
    """

    networks: Sequence[NetworkSpec]
    configs: Sequence[ConfigSpec]
    services: Sequence[ServiceSpec]
    labels: Mapping[str, Mapping[str, str]]
    secrets: Sequence[str]
    waiting: Sequence[str]
    left: Sequence[str]
    absent_nodes: Sequence[str]
    volumes: Sequence[str]
    held: Sequence[int]


def plan_adoption(docker: DockerSwarm, existing: ExistingObjects, *, with_volumes: bool) -> SwarmMigrationPlan:
    """Plan the migration, skipping objects whose names already exist here.

    Args:
        with_volumes: whether to create services that use named volumes, which start empty unless their data was copied.
    """
    skipped: list[str] = []
    networks = [spec for spec in _convert_networks(docker.networks, skipped) if spec.name not in existing.networks]
    configs = [parse_data_spec(ConfigSpec, JsonObject(config["Spec"])) for config in docker.configs]
    names = {network["Id"]: network["Name"] for network in docker.networks}
    services = [
        spec for spec in _convert_services(docker.services, names, skipped) if spec.name not in existing.services
    ]
    missing = {secret["Spec"]["Name"] for secret in docker.secrets} - existing.secrets
    volumes = {} if with_volumes else {spec.name: found for spec in services if (found := _local_volume_names(spec))}
    waiting = {spec.name for spec in services if _secret_names(spec) & missing} | volumes.keys()
    wanted = {_node_name(node): node["Spec"].get("Labels") or {} for node in docker.nodes}
    labels = {
        name: {key: value for key, value in found.items() if existing.nodes[name].get(key) != value}
        for name, found in wanted.items()
        if name in existing.nodes
    }
    return SwarmMigrationPlan(
        networks=sorted(networks, key=lambda spec: spec.name),
        configs=sorted((spec for spec in configs if spec.name not in existing.configs), key=lambda spec: spec.name),
        services=sorted((spec for spec in services if spec.name not in waiting), key=lambda spec: spec.name),
        labels={name: found for name, found in labels.items() if found},
        secrets=sorted(missing),
        waiting=sorted(waiting),
        left=skipped,
        absent_nodes=sorted(name for name, found in wanted.items() if found and name not in existing.nodes),
        volumes=sorted(set().union(*volumes.values())),
        held=sorted({port.published for spec in services for port in spec.endpoint.ports if port.published}),
    )


def _convert_networks(found: Iterable[Document], skipped: list[str]) -> Iterator[NetworkSpec]:
    """Yield the user-created swarm networks, and add a message to `skipped` for each that cannot be migrated."""
    for network in found:
        if network.get("Scope") == "swarm" and network.get("Driver") == "macvlan":
            skipped.append(
                f"network {network['Name']}: Docker's containers have addresses on that LAN; create the network "
                "manually, with an --ip-range that they do not use"
            )
        if (
            network.get("Scope") != "swarm"
            or network.get("Ingress")
            or network.get("Driver") not in ("overlay", "bridge")
        ):
            continue
        options = {
            key: value
            for key, value in (network.get("Options") or {}).items()
            if not key.startswith(_OVERLAY_OPTION_PREFIX)
        }
        try:
            yield parse_network_request(JsonObject({**network, "Options": options}))
        except SwarmError as error:
            skipped.append(f"network {network['Name']}: {error.message}")


def _convert_services(
    found: Iterable[Document], networks: Mapping[str, str], skipped: list[str]
) -> Iterator[ServiceSpec]:
    for service in found:
        try:
            spec = parse_service_request(JsonObject(service["Spec"]))
        except SwarmError as error:
            skipped.append(f"service {service['Spec']['Name']}: {error.message}")
            continue
        joined = tuple(_with_network_name(network, networks) for network in spec.task.networks)
        task = msgspec.structs.replace(spec.task, networks=joined)
        yield msgspec.structs.replace(spec, task=task, labels=spec.labels | adoption_labels(spec))


def _with_network_name(joined: NetworkAttachment, networks: Mapping[str, str]) -> NetworkAttachment:
    """Return the attachment with the network's name in place of its ID, which differs in this cluster."""
    return msgspec.structs.replace(joined, target=networks.get(joined.target, joined.target))


def _secret_names(spec: ServiceSpec) -> Set[str]:
    return {secret.source for secret in spec.task.container.secrets}


def _local_volume_names(spec: ServiceSpec) -> Set[str]:
    """Return a service's named volumes whose data is on the Docker nodes rather than on shared storage."""
    return {volume for volume, record in mounts_of(spec.task).volumes.items() if not record.mount.driver_options}


def _node_name(node: Document) -> str:
    return str(node["Spec"].get("Name") or node["Description"]["Hostname"])
