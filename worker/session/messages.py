"""Conversion between the dispatcher's protobuf messages and the worker's own types."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, cast

import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.model.cluster.node import NodeDescription, NodeSecurity, UnservedPort
from swarmpy.model.logs.search import LogContext
from swarmpy.model.networking.endpoints import PortHistory
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.model.networking.network_keys import KeyRing, NetworkKey
from swarmpy.model.states import FileFate, NodeRole, TaskState
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.model.workload.local_restart import LocalRestartPolicy
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import TaskStatus
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.worker.assignments import AssignmentBatch, UnresolvedAssignment
from swarmpy.worker.logs.context import GroupStart
from swarmpy.worker.logs.follow import LogRange
from swarmpy.worker.logs.subscriptions import LogChunk, Subscription
from swarmpy.worker.session.local_node import DesiredRootCaDigests
from swarmpy.worker.session.role import AssignedRole

MAX_VOLUME_NAMES: Final = 10_000
"""The limit on volume names in a report. This many names of 255 characters fit in one gRPC message."""

PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 1


def batch_from_proto(message: pb.Assignments) -> AssignmentBatch:
    """Convert an assignments message to an `AssignmentBatch`.

    Raises:
        ValueError: the message contains an unknown enum value.
    """
    return AssignmentBatch(
        complete=message.complete,
        tasks=tuple(_row_from_proto(t) for t in message.tasks),
        removed_tasks=tuple(message.removed_tasks),
        versions=tuple(from_proto(v, ServiceVersion) for v in message.service_versions),
        removed_versions=tuple(message.removed_versions),
        networks=tuple(from_proto(n, NetworkRow) for n in message.networks),
        removed_networks=tuple(message.removed_networks),
    )


def ring_from_proto(message: pb.NetworkKeys) -> KeyRing:
    """Return the keys of the cluster's encrypted networks."""
    return tuple(from_proto(key, NetworkKey) for key in message.keys)


def role_from_proto(message: pb.NodeUpdate) -> AssignedRole:
    """Convert a node update to the node's assigned role. Raise `ValueError` for an unknown role."""
    return AssignedRole(NodeRole(message.role), message.member_id, message.next_member_id)


def security_from_proto(message: pb.SecurityUpdate) -> DesiredRootCaDigests:
    """Convert a security update to the desired state of this node's certificate and keys."""
    return DesiredRootCaDigests(message.issuer, message.trusted, message.within_s, message.unlock_key)


def _row_from_proto(task: pb.AssignedTask) -> UnresolvedAssignment:
    return UnresolvedAssignment(
        id=task.id,
        service_id=task.service_id,
        spec_version=task.spec_version,
        slot=task.slot,
        pinned_to=task.pinned_to,
        desired_state=TaskState(task.desired_state),
        desired_reason=task.desired_reason,
        withdrawn_at=task.withdrawn_at,
        state=TaskState(task.state),
        networks=tuple(from_proto(n, NetworkAddress) for n in task.networks),
        port_history=from_proto(task.port_history, PortHistory) if task.HasField("port_history") else None,
        required_copies={name: from_proto(copy, VolumeCopy) for name, copy in task.required_copies.items()},
        hostname=task.hostname,
        keeps_files=task.keeps_files,
        file_fate=FileFate(task.file_fate),
        continues=task.continues,
        acknowledged=tuple(task.acknowledged),
        reports_image_volumes=task.reports_image_volumes,
        keeps_logs_and_caches=task.keeps_logs_and_caches,
        first_start_s=task.first_start_s,
        accepts_data=task.accepts_data,
        is_confined=task.is_confined,
        check_context=from_proto(task.check_context, CheckContext) if task.HasField("check_context") else None,
        restart=from_proto(task.restart, LocalRestartPolicy) if task.HasField("restart") else None,
        health=from_proto(task.health, HealthPolicy) if task.HasField("health") else None,
    )


def hello(
    description: NodeDescription,
    *,
    addr: str,
    data_addr: str,
    boot_id: str,
    statuses: Mapping[str, TaskStatus],
    applied: tuple[int, Iterable[str]],
    manager_addr: str = "",
    feature_level: int = 0,
    clone_id: str = "",
    state_mark: bytes = b"",
) -> pb.WorkerMessage:
    """Return a session's first message."""
    return pb.WorkerMessage(
        hello=pb.Hello(
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            description=cast(types_pb2.NodeDescription, to_proto(description)),
            addr=addr,
            data_addr=data_addr,
            boot_id=boot_id,
            reports=_reports(statuses),
            endpoints_applied=pb.EndpointsApplied(revision=applied[0], busy=applied[1]),
            manager_addr=manager_addr,
            feature_level=feature_level,
            # Managers tell an outdated node by the absence of these two.
            supports_tunnels=True,
            answers_probes=True,
            clone_id=clone_id,
            state_mark=state_mark,
        )
    )


def newer_root_hello(hostname: str, *, clone_id: str, state_mark: bytes) -> pb.WorkerMessage:
    """Return the hello for a manager that this node does not trust. No release can open a session with it."""
    return pb.WorkerMessage(
        hello=pb.Hello(
            description=types_pb2.NodeDescription(hostname=hostname),
            answers_probes=True,
            clone_id=clone_id,
            state_mark=state_mark,
            has_newer_root=True,
        )
    )


def probe_reply(probe: pb.Probe) -> pb.WorkerMessage:
    return pb.WorkerMessage(probe_reply=pb.ProbeReply(id=probe.id))


def inventory(tasks: Mapping[str, str], replicas: Iterable[str], volumes: VolumeReport | None) -> pb.WorkerMessage:
    """Return the reply to a probe that asks what the node has.

    Args:
        tasks: the names of the tasks that have not stopped, by id.
        replicas: the names of all tasks that should run.
    """
    names = None if volumes is None else local_volumes(volumes).local_volumes
    writers = [cast(pb.DirectoryWriter, to_proto(writer)) for writer in (volumes.writers if volumes else ())]
    return pb.WorkerMessage(probe_reply=pb.ProbeReply(tasks=tasks, replicas=replicas, volumes=names, writers=writers))


def status_batch(sequence: int, statuses: Mapping[str, TaskStatus]) -> pb.WorkerMessage:
    return pb.WorkerMessage(status=pb.StatusBatch(sequence=sequence, reports=_reports(statuses)))


def _reports(statuses: Mapping[str, TaskStatus]) -> list[pb.TaskReport]:
    return [pb.TaskReport(task_id=i, status=cast(types_pb2.TaskStatus, to_proto(s))) for i, s in statuses.items()]


def goodbye(*, is_join_aborted: bool = False) -> pb.WorkerMessage:
    return pb.WorkerMessage(goodbye=pb.Goodbye(is_join_aborted=is_join_aborted))


def heartbeat() -> pb.WorkerMessage:
    return pb.WorkerMessage(heartbeat=pb.Heartbeat(wants_ack=True))


def endpoints_applied(revision: int, busy: Iterable[str]) -> pb.WorkerMessage:
    return pb.WorkerMessage(endpoints_applied=pb.EndpointsApplied(revision=revision, busy=busy))


def unserved_ports(ports: Iterable[UnservedPort]) -> pb.WorkerMessage:
    rows = [cast(types_pb2.UnservedPort, to_proto(port)) for port in ports]
    return pb.WorkerMessage(unserved_ports=pb.UnservedPorts(ports=rows))


def local_volumes(report: VolumeReport) -> pb.WorkerMessage:
    if len(report.copies) > MAX_VOLUME_NAMES:
        return pb.WorkerMessage(local_volumes=pb.LocalVolumeNames(too_many=True))
    copies = [cast(pb.VolumeCopy, to_proto(copy)) for copy in report.copies.values()]
    volumes = pb.LocalVolumeNames(
        names=report.copies,
        has_identities=True,
        copies=copies,
        removed=report.removed,
        directories=report.directories,
        files=report.files,
        databases=report.databases,
    )
    return pb.WorkerMessage(local_volumes=volumes)


def security(security: NodeSecurity) -> pb.WorkerMessage:
    return pb.WorkerMessage(security=cast(types_pb2.NodeSecurity, to_proto(security)))


def dns_response(query_id: str, answer: bytes, server: str, problem: str) -> pb.WorkerMessage:
    return pb.WorkerMessage(name_answer=pb.NameAnswer(id=query_id, answer=answer, server=server, problem=problem))


def subscription_from_proto(message: pb.LogSubscription) -> Subscription:
    tail = message.tail if message.HasField("tail") else None
    return Subscription(
        id=message.id,
        task_ids=tuple(message.task_ids),
        extent=LogRange(message.follow, tail, message.since, message.until),
        since=dict(zip(message.task_ids, message.task_since, strict=False)),
        grep=message.grep,
        stderr_only=message.stderr_only,
        context=msgspec.msgpack.decode(message.context, type=LogContext) if message.context else None,
    )


def log_chunk(chunk: LogChunk) -> pb.WorkerMessage:
    lines = [
        pb.WorkerLogLine(
            task_id=chunk.task_id,
            at=line.at,
            stream=int(line.stream),
            data=line.data,
            starts_group=isinstance(line, GroupStart),
        )
        for line in chunk.lines
    ]
    return pb.WorkerMessage(
        logs=pb.LogChunk(subscription_id=chunk.subscription_id, lines=lines, done=chunk.done, problem=chunk.problem)
    )
