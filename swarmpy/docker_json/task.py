"""Docker's JSON documents for swarm tasks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarmpy.docker_json.fragments import Document, port_document, to_cidr
from swarmpy.docker_json.service import task_template
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, host_mode_ports
from swarmpy.model.networking.network import Network, NetworkAddress
from swarmpy.model.states import Runtime, TaskState, enum_name
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument


def desired_state_name(task: Task) -> str:
    """Return a task's `DesiredState`. For a job's task it is `complete`, unless the task was told to stop early."""
    stop_requested = task.desired_state > TaskState.RUNNING and not task.is_settled
    return enum_name(TaskState.COMPLETE if task.iteration and not stop_requested else task.desired_state)


def task_with_template(task: Task, version: ServiceVersion, networks: Mapping[str, Network]) -> Document:
    """Return a task as `inspect` shows it, including its spec and its container, whose ID is the task's."""
    document, template = task_document(task), version.task
    document["Status"]["PortStatus"] = port_status(task, version.ports)
    if template.runtime is Runtime.CONTAINER:
        container = {"ContainerID": task.id, "PID": task.pid, "ExitCode": task.exit_code or 0}
        document["Status"]["ContainerStatus"] = container
    document["Spec"] = task_template(template)
    document["NetworksAttachments"] = attachments_document(task, networks)
    return document


def port_status(task: Task, ports: Iterable[ServicePort]) -> Document:
    """Return `PortStatus`: the host ports that are published for this task alone, if it is running.

    Args:
        ports: the ports of its service or service version.
    """
    found = host_mode_ports(task.host_ports, ports) if task.state is TaskState.RUNNING else ()
    return OmitEmptyDocument(
        Ports=[
            port_document(ServicePort(port.target, port.port, port.transport, mode=PublishMode.HOST)) for port in found
        ]
    )


def attachments_document(task: Task, networks: Mapping[str, Network]) -> list[Document]:
    """Return `NetworksAttachments`. `networks` is keyed by ID; a network missing from it is shown by ID only."""
    return [_attachment(address, networks.get(address.network_id)) for address in task.networks]


def _attachment(address: NetworkAddress, network: Network | None) -> Document:
    document: Document = {"ID": address.network_id}
    if network is not None:
        document["Spec"] = {"Name": network.name, "Labels": dict(network.spec.labels)}
        document["DriverState"] = {"Name": enum_name(network.spec.driver)}
    return {"Network": document, "Addresses": [to_cidr(address.address, network.subnet if network else "")]}


def task_document(task: Task) -> Document:
    """Return the fields of a task's JSON document that come from the task alone, without its service or networks."""
    return OmitEmptyDocument(
        {
            "ID": task.id,
            "Version": {"Index": task.version},
            "CreatedAt": format_timestamp(task.created_at),
            "UpdatedAt": format_timestamp(task.status_at),
            "ServiceID": task.service_id,
            "SpecVersion": task.spec_version,
            "Slot": task.slot,
            "NodeID": task.node_id,
            "DesiredState": desired_state_name(task),
            "Status": OmitEmptyDocument(
                {
                    "Timestamp": format_timestamp(task.status_at),
                    "State": enum_name(task.state),
                    "Ready": task.ready,
                    "HostPorts": [
                        OmitEmptyDocument(
                            {"TargetPort": p.target, "Port": p.port, "Protocol": enum_name(p.transport)},
                            Address=p.address,
                        )
                        for p in task.host_ports
                    ],
                    **({} if task.exit_code is None else {"ExitCode": task.exit_code}),
                },
                Message=task.port_warning or task.message,
                Err=task.error or _not_started_reason(task) or (task.data_warning if task.is_wanted else ""),
                NotReadyReason=task.not_ready_reason,
                PID=task.pid,
            ),
        },
        Name="",
        Labels=FreeFormMapping(),
        DesiredReason=task.desired_reason,
        PendingReason=task.pending_reason,
        JobIteration={"Index": task.iteration} if task.iteration else None,
        NetworksAttachments=[{"Network": {"ID": a.network_id}, "Addresses": [a.address]} for a in task.networks],
    )


def _not_started_reason(task: Task) -> str:
    """Return why a task that should run has not started yet. Docker clients look for this in `Err`."""
    is_waiting = task.is_wanted and task.state < TaskState.RUNNING
    return (task.pending_reason or task.not_ready_reason) if is_waiting else ""
