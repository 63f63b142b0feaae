"""Human-readable output for `node inspect --pretty`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.cluster.host_programs import describe_faults
from swarmpy.model.cluster.node import AbsenceCause, ManagerStatus, Node, NodeMesh
from swarmpy.model.networking.mesh import MeshReport
from swarmpy.model.states import enum_name
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import ConsensusMember

_LABEL_WIDTH = 24
_CAUSES = {
    AbsenceCause.SILENT: "Silent (it may still run its tasks)",
    AbsenceCause.NETWORK: "Network (it fell silent with most workers, and may still run its tasks)",
    AbsenceCause.OFF: "Off (it runs no tasks)",
}


def format_node(node: Node, member: ConsensusMember | None = None) -> str:
    """Format a node as text. For a manager, `member` is its Raft status as reported by the leader."""
    return "\n".join(_lines(node, member))


def _lines(node: Node, member: ConsensusMember | None) -> Iterator[str]:
    description = node.description
    yield _line("ID", node.id)
    if node.spec.name:
        yield _line("Name", node.spec.name)
    yield from _pair_lines("Labels", node.spec.labels)
    yield _line("Hostname", description.hostname)
    yield _line("Joined at", format_timestamp(node.created_at))
    yield "Status:"
    yield _line("State", node.status_text, 1)
    if node.message:
        yield _line("Message", node.message, 1)
    if node.absence is not None:
        yield _line("Down Since", format_timestamp(node.absence.since), 1)
        yield _line("Cause", _CAUSES[node.absence.cause], 1)
    if description.program_faults:
        yield _line("Programs", describe_faults(description.program_faults), 1)
    yield _line("Availability", enum_name(node.spec.availability).title(), 1)
    if node.reboot_text:
        yield _line("Reboot", node.reboot_text.capitalize(), 1)
    yield _line("Address", node.addr, 1)
    if node.former_hostnames:
        yield _line("Former Hostnames", ", ".join(node.former_hostnames), 1)
    if node.data_addr and node.data_addr != node.addr:
        yield _line("Data Address", node.data_addr, 1)
    if node.manager is not None:
        yield from _manager_lines(node.manager, member)
    if node.mesh is not None:
        yield from _mesh_lines(node, node.mesh)
    yield "Platform:"
    yield _line("Operating System", description.platform.os, 1)
    yield _line("Architecture", description.platform.arch, 1)
    yield "Resources:"
    yield _line("CPUs", f"{description.resources.nano_cpus / 1e9:g}", 1)
    yield _line("Memory", units.human_bytes(description.resources.memory_bytes), 1)
    yield from (_line(kind, str(amount), 1) for kind, amount in sorted(description.resources.generic.items()))
    yield _line("Capabilities", ", ".join(description.capabilities) or "none")
    yield _line("Engine Version", description.engine_version)
    if description.container_runtime:
        yield _line("Container Runtime", description.container_runtime)
        yield _line("Storage Driver", description.storage_driver)
    yield from _pair_lines("Engine Labels", description.engine_labels)


def _mesh_lines(node: Node, mesh: NodeMesh) -> Iterator[str]:
    report = node.description.mesh or MeshReport()
    values = {
        "State": node.mesh_text.capitalize(),
        "Message": node.mesh_message,
        "Address": mesh.address,
        "Public Key": mesh.public_key,
        "Endpoints": ", ".join(node.mesh_endpoints),
        "Link MTU": str(report.underlay_mtu or ""),
        "Driver": report.driver.value,
    }
    yield "Mesh:"
    yield from (_line(name, value, 1) for name, value in values.items() if value)


def _manager_lines(manager: ManagerStatus, member: ConsensusMember | None) -> Iterator[str]:
    yield "Manager Status:"
    yield _line("Address", manager.addr, 1)
    yield _line("Raft Status", "Reachable" if manager.reachable else "Unreachable", 1)
    yield _line("Leader", "Yes" if manager.leader else "No", 1)
    if manager.learner:
        yield _line("Learner", "Yes (it has no vote yet)", 1)
    if member is None or not member.state:
        return
    yield _line("Lag", f"{member.lag} entries", 1)
    if member.last_contact_s is not None:
        yield _line("Last Contact", f"{member.last_contact_s:.1f} s ago", 1)


def _line(name: str, value: str, indent: int = 0) -> str:
    return f"{(' ' * indent + name + ':').ljust(_LABEL_WIDTH)}{value}".rstrip()


def _pair_lines(name: str, values: Mapping[str, str]) -> Iterator[str]:
    if values:
        yield f"{name}:"
        yield from (f" - {key}={value}" for key, value in sorted(values.items()))
