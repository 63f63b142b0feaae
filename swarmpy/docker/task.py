"""Docker's JSON documents for swarm tasks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarmpy.docker.optional_fields import Sparse, UserKeyedDict
from swarmpy.docker.parts import Document, port_document, with_mask
from swarmpy.docker.service import task_template
from swarmpy.docker.text import timestamp
from swarmpy.model.endpoints import PublishMode, ServicePort, published_on_node
from swarmpy.model.network import Network, NetworkAddress
from swarmpy.model.service import ServiceVersion
from swarmpy.model.states import Runtime, TaskState, word
from swarmpy.model.task import Task


def desired_word(task: Task) -> str:
    """Return a task's `DesiredState`. For a job's task it is `complete`, unless the task was told to stop early."""
    asked = task.desired_state > TaskState.RUNNING and not task.is_settled
    return word(TaskState.COMPLETE if task.iteration and not asked else task.desired_state)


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
    found = published_on_node(task.host_ports, ports) if task.state is TaskState.RUNNING else ()
    return Sparse(
        Ports=[port_document(ServicePort(one.target, one.port, one.transport, mode=PublishMode.HOST)) for one in found]
    )


def attachments_document(task: Task, networks: Mapping[str, Network]) -> list[Document]:
    """Return `NetworksAttachments`. `networks` is keyed by ID; a network missing from it is shown by ID only."""
    return [_attachment(address, networks.get(address.network_id)) for address in task.networks]


def _attachment(joined: NetworkAddress, network: Network | None) -> Document:
    described: Document = {"ID": joined.network_id}
    if network is not None:
        described["Spec"] = {"Name": network.name, "Labels": dict(network.spec.labels)}
        described["DriverState"] = {"Name": word(network.spec.driver)}
    return {"Network": described, "Addresses": [with_mask(joined.address, network.subnet if network else "")]}


def task_document(task: Task) -> Document:
    """Return the part of a task's document that needs no other object."""
    return Sparse(
        {
            "ID": task.id,
            "Version": {"Index": task.version},
            "CreatedAt": timestamp(task.created_at),
            "UpdatedAt": timestamp(task.status_at),
            "ServiceID": task.service_id,
            "SpecVersion": task.spec_version,
            "Slot": task.slot,
            "NodeID": task.node_id,
            "DesiredState": desired_word(task),
            "Status": Sparse(
                {
                    "Timestamp": timestamp(task.status_at),
                    "State": word(task.state),
                    "Ready": task.ready,
                    "HostPorts": [
                        Sparse(
                            {"TargetPort": p.target, "Port": p.port, "Protocol": word(p.transport)}, Address=p.address
                        )
                        for p in task.host_ports
                    ],
                    **({} if task.exit_code is None else {"ExitCode": task.exit_code}),
                },
                Message=task.port_warning or task.message,
                Err=task.error or _obstacle(task) or (task.volume_warning if task.is_wanted else ""),
                NotReadyReason=task.not_ready_reason,
                PID=task.pid,
            ),
        },
        Name="",
        Labels=UserKeyedDict(),
        DesiredReason=task.desired_reason,
        PendingReason=task.pending_reason,
        JobIteration={"Index": task.iteration} if task.iteration else None,
        NetworksAttachments=[{"Network": {"ID": a.network_id}, "Addresses": [a.address]} for a in task.networks],
    )


def _obstacle(task: Task) -> str:
    """Return why a task that should run has not started yet. Docker clients look for this in `Err`."""
    waits = task.is_wanted and task.state < TaskState.RUNNING
    return (task.pending_reason or task.not_ready_reason) if waits else ""
