"""`swarmpy info` and `swarmpy version`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from swarmpy import __version__
from swarmpy.cli.image.credentials import login_name
from swarmpy.cli.output.formats import show_objects
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole, enum_name
from swarmpy.util import units
from swarmpy.util.suppress import suppress_code
from swarmpy.util.template.values import as_json

if TYPE_CHECKING:
    from swarmpy.client import Client, ClusterInfo, NodeInfo
    from swarmpy.linux.host_info import HostInfo
    from swarmpy.model.cluster.node import Node

SwarmInfo = tuple["ClusterInfo", list["Node"]]


@click.command()
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.pass_obj
def info(session: Session, format_: str) -> None:
    """Show information about this node and its swarm."""

    async def fetch(client: Client) -> tuple[NodeInfo, SwarmInfo | None, str]:
        node = await client.node.info()
        if not node.cluster_id or node.role is not NodeRole.MANAGER:
            return node, None, ""
        try:
            return node, (await client.cluster.get(), await client.nodes.list()), ""
        except SwarmError as error:
            return node, None, error.message

    async def work(client: Client) -> tuple[tuple[NodeInfo, SwarmInfo | None, str], dict[str, Any], bool]:
        found = await fetch(client)
        docker_fields = await _docker_info(session, client, *found[:2])
        return found, {**docker_fields, "Username": await login_name(session)}, client.has_node

    (node, swarm, problem), document, has_node = session.run(work)
    if format_:
        swarmpy_fields = _document(node, swarm, problem) | {
            "ServerVersion": session.version(node.description.engine_version)
        }
        document |= swarmpy_fields | {"Swarm": {**document["Swarm"], **swarmpy_fields["Swarm"]}}
        if format_ == "json":
            session.echo(as_json(document))
        else:
            show_objects(session, [document], format_=format_)
    else:
        docker_lines = _docker_lines(document) if has_node else ()
        session.echo("\n".join((*_lines(session, node, swarm, problem), *docker_lines, *_warnings(node))))


@click.command()
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.pass_obj
def version(session: Session, format_: str) -> None:
    """Show the client and node versions."""
    if not format_:
        session.echo(f"Client:\n Version: {session.version(__version__)}")

    async def work(client: Client) -> tuple[NodeInfo, HostInfo | None]:
        return await client.node.info(), (await _machine(session, client))[0] if format_ else None

    node, machine = session.run(work)
    description = node.description
    server_version = session.version(description.engine_version)
    if machine is not None:
        from swarmpy.docker_json.node_info import API_VERSION, go_architecture, version_document

        docker_fields = version_document(node, machine)
        client = {
            **{name: docker_fields[name] for name in ("Platform", "GitCommit", "GoVersion", "BuildTime")},
            "Context": remote.name if (remote := session.remote_context()) else "default",
            "Version": session.version(__version__),
            "ApiVersion": API_VERSION,
            "DefaultAPIVersion": API_VERSION,
            "Os": sys.platform,
            "Arch": go_architecture(os.uname().machine),
        }
        server = {
            **docker_fields,
            "Components": [{**component, "Version": server_version} for component in docker_fields["Components"]],
            "Version": server_version,
            "ApiVersion": API_VERSION,
            "Os": description.platform.os,
            "Arch": go_architecture(description.platform.arch),
            "Experimental": False,
            "ContainerRuntime": description.container_runtime,
        }
        document = {"Client": client, "Server": server}
        if format_ == "json":
            session.echo(as_json(document))
        else:
            show_objects(session, [document], format_=format_)
        return
    session.echo(f"Server:\n Version: {server_version}")
    session.echo(f" OS/Arch: {description.platform.os}/{description.platform.arch}")
    if description.container_runtime:
        session.echo(f" Container Runtime: {description.container_runtime}")


async def _docker_info(session: Session, client: Client, node: NodeInfo, swarm: SwarmInfo | None) -> dict[str, Any]:
    """Return the Docker-compatible info document. A node without container support reports no containers or images."""
    from swarmpy.docker_json.node_info import info_document

    containers, images = [], 0
    with suppress_code(Code.NOT_SUPPORTED, Code.FAILED_PRECONDITION, Code.UNAVAILABLE):
        containers, images = await client.containers.list(every=True), len(await client.images.list())
    cluster, nodes = swarm or (None, [])
    machine, state_dir = await _machine(session, client)
    document = info_document(node, containers, images, cluster, nodes, machine, session.now())
    return {**document, "DockerRootDir": state_dir}


async def _machine(session: Session, client: Client) -> tuple[HostInfo, str]:
    """Return the details of the node's machine, which may be remote, and its state directory."""
    from swarmpy.cli.system.remote_access import machine_status
    from swarmpy.client.paths import state_dir
    from swarmpy.linux.host_info import HostInfo

    if not client.has_node:
        return HostInfo("", ""), ""  # the user port does not reveal these details
    if client.remote is not None:
        found = await client.remote.machine()
    else:
        found = machine_status(state_dir(session.state_dir, session.environ))
    host = HostInfo(
        found.kernel, found.arch, found.system, found.system_version, found.unified_cgroups, found.unsupported_limits
    )
    return host, found.state_dir


def _local_node_state(node: NodeInfo) -> str:
    """Return the node's swarm state in Docker's terms. Scripts check for `locked` to unlock a node."""
    return "active" if node.cluster_id and node.state != "locked" else node.state


def _lines(session: Session, node: NodeInfo, swarm: SwarmInfo | None, problem: str) -> Iterator[str]:
    yield "Client:"
    yield f" Version: {session.version(__version__)}"
    yield "Node:"
    yield f" Swarm: {_local_node_state(node)}"
    if node.error:
        yield f"  Error: {node.error}"
    if node.cluster_id:
        yield f"  NodeID: {node.node_id}"
        yield f"  Is Manager: {'true' if node.role is NodeRole.MANAGER else 'false'}"
        yield f"  Session: {node.state}"
        yield f"  ClusterID: {node.cluster_id}"
    if swarm is not None:
        yield from _swarm_lines(*swarm)
    if problem:
        yield f"  Managers: {problem}"
    if node.managers:
        yield f"  Manager Addresses: {', '.join(node.managers)}"
    description = node.description
    if description.hostname:
        yield f" Name: {description.hostname}"
        yield f" Server Version: {session.version(description.engine_version)}"
    yield f" Node Address: {node.addr}"
    if node.data_addr:
        yield f" Data Address: {node.data_addr}"
    if (mesh := description.mesh) is not None and mesh.public_key:
        yield f" Mesh Address: {mesh.address or 'none'}"
        yield f" Mesh Driver: {mesh.driver or 'none'}"
        yield f" Mesh Endpoints: {', '.join(mesh.endpoints) or 'none'}"
    if node.dns_addr:
        yield f" DNS: {node.dns_addr}"
    if node.metrics_addr:
        yield f" Metrics: {node.metrics_addr}"
    if description.platform.os:
        yield f" OS/Arch: {description.platform.os}/{description.platform.arch}"
        yield f" Architecture: {description.platform.arch}"
        yield f" CPUs: {description.resources.nano_cpus / 1e9:g}"
        yield f" Total Memory: {units.human_bytes(description.resources.memory_bytes)}"
    if description.container_runtime:
        yield f" Container Runtime: {description.container_runtime}"
        yield f" Storage Driver: {description.storage_driver}"
    if description.capabilities:
        yield f" Capabilities: {' '.join(description.capabilities)}"
    yield from (f" Missing {name}: {reason}" for name, reason in sorted(node.missing.items()))


def _docker_lines(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the remaining `docker info` lines, with Docker's wording because scripts search for it."""
    yield f" Containers: {document['Containers']}"
    yield from (f"  {state}: {document[f'Containers{state}']}" for state in ("Running", "Paused", "Stopped"))
    yield f" Images: {document['Images']}"
    yield f" Logging Driver: {document['LoggingDriver']}"
    yield f" Cgroup Driver: {document['CgroupDriver']}"
    yield f" Runtimes: {' '.join(document['Runtimes'])}"
    yield f" Default Runtime: {document['DefaultRuntime']}"
    if "name=apparmor" in document["SecurityOptions"]:
        yield " AppArmor: enabled"
    yield f" OSType: {document['OSType']}"
    yield f" ID: {document['ID']}"
    yield f" Docker Root Dir: {document['DockerRootDir']}"
    if document["Username"]:
        yield f" Username: {document['Username']}"
    if document["Labels"]:
        yield " Labels:"
        yield from (f"  {label}" for label in document["Labels"])


def _warnings(node: NodeInfo) -> Iterator[str]:
    from swarmpy.linux.cgroup_support import DESCRIPTIONS, V1_ONLY

    yield from (f"WARNING: {message}" for message in node.problems)
    missing = {DESCRIPTIONS.get(limit, limit) for limit in node.unsupported_limits if limit not in V1_ONLY}
    yield from (f"WARNING: No {what} support" for what in sorted(missing))


def _swarm_lines(cluster: ClusterInfo, nodes: list[Node]) -> Iterator[str]:
    spec = cluster.cluster.spec
    yield f"  Leader: {cluster.leader_addr or 'none'}"
    yield f"  Managers: {sum(node.spec.role is NodeRole.MANAGER for node in nodes)}"
    yield f"  Nodes: {len(nodes)} ({sum(node.is_ready for node in nodes)} ready)"
    if spec.mesh is not None:
        yield f"  Mesh: {cluster.cluster.mesh_status.phase}, {spec.mesh.address_range}, {spec.mesh.port}/udp"
    yield f"  Heartbeat: {spec.heartbeat_period_s:g}s"
    yield f"  Defaults: {'safe' if spec.has_safe_defaults else 'docker'}"
    yield f"  Task History Limit: {spec.task_history_limit}"
    yield f"  Log Retention: {spec.logs.retention_s / 86400:g}d, {units.human_bytes(spec.logs.budget_bytes)} per node"
    if spec.logs.default_driver.name:
        yield f"  Default Log Driver: {spec.logs.default_driver.name}"


def _document(node: NodeInfo, swarm: SwarmInfo | None, problem: str) -> dict[str, Any]:
    document: dict[str, Any] = {
        "Name": node.description.hostname,
        "NodeAddr": node.addr,
        "DataAddr": node.data_addr,
        "DNS": node.dns_addr,
        "Metrics": node.metrics_addr,
        "ContainerRuntime": node.description.container_runtime,
        "Driver": node.description.storage_driver,
        "Capabilities": list(node.description.capabilities),
        "Missing": dict(node.missing),
        "Warnings": list(node.problems),
        "Swarm": {
            "NodeID": node.node_id,
            "ClusterID": node.cluster_id,
            "LocalNodeState": _local_node_state(node),
            "Session": node.state,
            "ControlAvailable": swarm is not None,
            "Role": enum_name(node.role),
            "Error": node.error or problem,
        },
    }
    if swarm is not None:
        cluster, nodes = swarm
        document["Swarm"]["Nodes"] = len(nodes)
        document["Swarm"]["Managers"] = sum(node.spec.role is NodeRole.MANAGER for node in nodes)
        document["Swarm"]["Leader"] = cluster.leader_addr
    return document
