"""The Dispatcher gRPC service. Each stream's handler writes the session's messages and reads in a separate task."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, Final, NoReturn, Protocol, TypeAlias

import grpc.aio
import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.errors import Code, SwarmError, invalid, node_removed, precondition
from swarmpy.manager.dispatcher.clones import CloneGuard, LeaderMachine
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.halt import HaltGuard
from swarmpy.manager.dispatcher.handshake import Handshake
from swarmpy.manager.dispatcher.hostnames import record_hostname
from swarmpy.manager.dispatcher.logs import LogBroker
from swarmpy.manager.dispatcher.mesh import checked_address, checked_report, source_address, with_mesh_session
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport
from swarmpy.manager.policy.halt import halted_error
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import find_cluster
from swarmpy.manager.volumes.reports import report_from_proto
from swarmpy.model.cluster.clones import former_boots
from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.cluster.node import Capability, ManagerStatus, NodeDescription, NodeSecurity, UnservedPort
from swarmpy.model.cluster.upgrade_path import old_joiner_message
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import TaskStatus, sanitize_text
from swarmpy.rpc.convert import from_proto
from swarmpy.security.names import CertificateSubject
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

PROTOCOL: Final = 1
HELLO_DEADLINE_S: Final = 10.0
MAX_PROGRAM_FAULTS: Final = 24
MAX_FAULT_USES: Final = 16
MAX_NODE_ADDRESSES: Final = 1024
LARGE_UPDATE_BYTES: Final = 1024 * 1024
MAX_CONCURRENT_LARGE_UPDATES: Final = 16
"""How many sessions may send a large update of endpoints or routes at the same time.

This bounds memory: each session holds its own copy of the update, and a new leader sends the full set to every node.
"""
_REPLIES: Final = ("logs", "log_reply", "name_answer", "tunnel_result")
"""The messages that a halted swarm handles."""

Context: TypeAlias = "grpc.aio.ServicerContext[pb.WorkerMessage, pb.ManagerMessage]"


class StatsReceiver(Protocol):
    """Takes the workers' stats reports. `period_s` is how often it wants them."""

    period_s: float

    def receive(self, node_id: str, data: bytes) -> None: ...


class DispatcherServicer(dispatcher_pb2_grpc.DispatcherServicer):
    """Serves the Dispatcher service. `peer` identifies the calling node, even if a follower has relayed the call.

    Without `stats`, workers are not asked for stats reports. `wake` is called with the services for which clients are
    waiting. `on_version_sample` is called with a node's encoded request counts by service version.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        broker: LogBroker,
        store: Store,
        clock: Clock,
        *,
        random_bytes: RandomBytes,
        peer: Callable[[Context], CertificateSubject],
        is_relayed: Callable[[Context], bool] = lambda _: False,
        leader: LeaderMachine | None = None,
        stats: StatsReceiver | None = None,
        on_version_sample: Callable[[bytes], None] | None = None,
        wake: Callable[[Iterable[str]], None] | None = None,
    ) -> None:
        self._dispatcher = dispatcher
        self._broker = broker
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes
        self._peer = peer
        self._is_relayed = is_relayed
        self._stats = stats
        self._on_version_sample = on_version_sample
        self._wake = wake
        self._halt = HaltGuard(store, clock, dispatcher.expect_reconnect)
        self._clones = CloneGuard(store, clock, dispatcher.get_session, leader)
        self._large_updates = asyncio.Semaphore(MAX_CONCURRENT_LARGE_UPDATES)

    async def Session(self, request_iterator: AsyncIterator[pb.WorkerMessage], context: Any) -> None:  # type: ignore[override]  # noqa: N802  # gRPC's name; a coroutine handler, which the stub does not know
        """Serve one worker until it disconnects, a newer session replaces this one, or this manager ends it."""
        name = self._peer(context)
        hello = await _read_hello(request_iterator)
        await self._dispatcher.election.wait()
        self._dispatcher.require_leader()
        handshake = Handshake(name.node_id, hello, request_iterator, context.write)
        # The only manager's clone may have written state of its own, which must not halt the original.
        refusal = None if self._clones.is_clone_of_leader(handshake) else await self._halt.admit(handshake)
        if refusal is not None:
            await self._serve_halted(handshake, refusal, context)
        await self._clones.admit(handshake)
        session = await self._open_session(name, hello, context)
        try:
            await context.write(self._welcome(session, name))
            if self._stats is not None:
                session.request_stats(self._stats.period_s)
            await self._exchange(session, request_iterator, context)
        finally:
            self._close_session(session)
        if session.ended is not None:
            raise session.ended

    async def Beat(self, request: pb.BeatRequest, context: Any) -> pb.BeatResponse:  # noqa: N802  # gRPC's name
        """Record an out-of-band heartbeat from a worker whose session is blocked, or not open yet."""
        self._dispatcher.record_backup_heartbeat(self._peer(context).node_id, request.boot_id)
        return pb.BeatResponse()

    async def AnnounceRestart(self, request: pb.AnnounceRestartRequest, context: Any) -> pb.AnnounceRestartResponse:  # noqa: N802  # gRPC's name
        await self._dispatcher.handle_restart(self._peer(context).node_id)
        return pb.AnnounceRestartResponse()

    async def _serve_halted(self, handshake: Handshake, refusal: pb.Refusal, context: Any) -> NoReturn:
        """Send a refusal, and then serve only the node's logs and tunnels."""
        session = WorkerSession(
            new_id(self._random_bytes),
            handshake.node_id,
            heartbeat_period_s=self._dispatcher.heartbeat_period_s,
            endpoints_revision=0,
            wants_endpoints=False,
            boot_id=handshake.hello.boot_id,
            supports_tunnels=handshake.hello.supports_tunnels,
            is_halted=True,
        )
        try:
            older = self._dispatcher.register(session)
        except SwarmError:  # another machine may be connected as this node, but both must stop their tasks
            await handshake.refuse(refusal, halted_error(Code.UNAVAILABLE))
        if older is not None:
            self._broker.session_ended(older)
        try:
            refusal.heartbeat_period_s = session.heartbeat_period_s
            refusal.managers.extend(self._dispatcher.managers())
            await context.write(pb.ManagerMessage(refusal=refusal))
            async with asyncio.TaskGroup() as group:
                monitor = group.create_task(self._halt.end_when_outdated(session, refusal))
                await self._exchange(session, handshake.requests, context)
                monitor.cancel()
        finally:
            self._close_session(session)
            self._dispatcher.expect_reconnect(session.node_id)
        assert session.ended is not None, "messages are exchanged until the session ends"
        raise session.ended

    async def _exchange(self, session: WorkerSession, requests: AsyncIterator[pb.WorkerMessage], context: Any) -> None:
        async with asyncio.TaskGroup() as group:
            reader = group.create_task(self._read(session, requests))
            await self._write(session, context)
            reader.cancel()

    async def _open_session(self, name: CertificateSubject, hello: pb.Hello, context: Any) -> WorkerSession:
        if not hello.protocol_min <= PROTOCOL <= hello.protocol_max:
            raise SwarmError(
                Code.NOT_SUPPORTED,
                f"the node supports protocol versions {hello.protocol_min} to {hello.protocol_max}, but this manager "
                f"uses {PROTOCOL}: run the same release on both",
            )
        description = _checked_description(from_proto(hello.description, NodeDescription))
        has_data_plane = Capability.DATA_PLANE in description.capabilities
        row = self._store.view().get(NODES, name.node_id)
        # A request to join does not name its release, so an old node is refused here, before it has any task.
        if description.is_outdated and row is not None and not row.description.engine_version:
            raise precondition(old_joiner_message(description.engine_version))
        # Trust the node's endpoints revision only if this store knows the node's current boot. Otherwise the revision
        # may come from another store, such as the one before a restore.
        is_known = row is not None and row.boot_id == hello.boot_id
        session = WorkerSession(
            new_id(self._random_bytes),
            name.node_id,
            heartbeat_period_s=self._dispatcher.heartbeat_period_s,
            endpoints_revision=hello.endpoints_applied.revision if is_known else 0,
            wants_endpoints=has_data_plane,
            managers=self._dispatcher.managers(),
            boot_id=hello.boot_id,
            templates=self._dispatcher.templates,
            supports_tunnels=hello.supports_tunnels,
            is_relayed=self._is_relayed(context),
        )
        source = "" if session.is_relayed else source_address(context.peer())  # a follower's address is not the node's
        older = self._dispatcher.register(session)
        if older is not None:
            # The old stream may be blocked writing to a dead peer and end much later.
            self._broker.session_ended(older)
        try:
            self._record_applied(session, hello)
            reports = _parse_reports(hello.reports)
            running = {report.task_id for report in reports if report.status.state is TaskState.RUNNING}
            self._dispatcher.claims.set_running_tasks(name.node_id, running)
            if row is not None and row.is_down:
                # Store the reports first. As soon as the node is up, the stored statuses decide which tasks are
                # replaced.
                await self._dispatcher.statuses.write([(row.id, report) for report in reports])
                reports = ()
            await self._store.update(_register_node(name.node_id, hello, description, source, self._clock.now()))
            # The node was off the mesh, so its endpoints revision was ignored. It may have joined the mesh now.
            if row is not None and row.is_off_mesh:
                self._record_applied(session, hello)
            if reports:
                await self._queue_reports(session, 0, reports)
        except BaseException:
            self._close_session(session)
            raise
        return session

    def _record_applied(self, session: WorkerSession, hello: pb.Hello) -> None:
        if session.wants_endpoints:
            applied = hello.endpoints_applied
            self._dispatcher.report_endpoints(session.node_id, applied.revision, applied.busy)
        else:
            self._dispatcher.remove_from_watermark(session.node_id)

    def _close_session(self, session: WorkerSession) -> None:
        self._dispatcher.unregister(session)
        session.abandon_tunnel_requests()
        session.log_requests.abandon()
        self._broker.session_ended(session)

    def _welcome(self, session: WorkerSession, name: CertificateSubject) -> pb.ManagerMessage:
        welcome = pb.Welcome(
            protocol=PROTOCOL,
            session_id=session.session_id,
            heartbeat_period_s=session.heartbeat_period_s,
            cluster_id=name.cluster_id,
            managers=self._dispatcher.managers(),
            data_path_port=self._dispatcher.spec.data_path_port,
            is_relayed=session.is_relayed,
        )
        return pb.ManagerMessage(welcome=welcome)

    async def _write(self, session: WorkerSession, context: Any) -> None:
        """Send pending messages until the session ends."""
        while session.ended is None:
            is_large = self._dispatcher.pending_bytes(session) > LARGE_UPDATE_BYTES
            async with self._large_updates if is_large else contextlib.nullcontext():
                await _write_all(self._dispatcher.messages_for(session), context)
            await session.wait()

    async def _read(self, session: WorkerSession, requests: AsyncIterator[pb.WorkerMessage]) -> None:
        """Handle the worker's messages. The session ends when this method returns or raises."""
        try:
            async for message in requests:
                if session.ended is not None:
                    return  # this session's messages are stale; a newer session may have replaced it
                self._dispatcher.record_heartbeat(session)
                if not session.is_halted or message.WhichOneof("message") in _REPLIES:
                    await self._handle_message(session, message)
            session.end(SwarmError(Code.UNAVAILABLE, "the worker closed its session"))
        except SwarmError as error:
            session.end(error)
        except ValueError as error:
            session.end(invalid(f"invalid message from the worker: {error}"))

    async def _handle_message(self, session: WorkerSession, message: pb.WorkerMessage) -> None:
        kind = message.WhichOneof("message")
        if kind == "heartbeat" and message.heartbeat.wants_ack:
            session.acknowledge_heartbeat(self._dispatcher.heartbeat_period_s)
        elif kind == "status":
            await self._queue_reports(session, message.status.sequence, _parse_reports(message.status.reports))
        elif kind == "endpoints_applied":
            applied = message.endpoints_applied
            self._dispatcher.report_endpoints(session.node_id, applied.revision, applied.busy)
        elif kind == "logs":
            await self._broker.put_chunk(session.node_id, message.logs)
        elif kind == "log_reply":
            session.log_requests.deliver(message.log_reply)
        elif kind == "unserved_ports":
            ports = tuple(from_proto(port, UnservedPort) for port in message.unserved_ports.ports)
            await self._dispatcher.update_node(session.node_id, unserved_ports=ports)
        elif kind == "local_volumes":
            self._dispatcher.claims.set_volumes(session.node_id, report_from_proto(message.local_volumes))
        elif kind == "security":
            security = from_proto(message.security, NodeSecurity)
            await self._dispatcher.update_node(session.node_id, security=security)
        elif kind == "name_answer":
            session.deliver_dns_response(message.name_answer)
        elif kind == "probe_reply":
            session.deliver_probe_reply(message.probe_reply)
        elif kind == "tunnel_result":
            session.deliver_tunnel_result(message.tunnel_result)
        elif kind == "stats" and self._stats is not None:
            self._stats.receive(session.node_id, message.stats.report)
            session.request_stats(self._stats.period_s)
        elif kind == "wake_services" and self._wake is not None:
            self._wake(message.wake_services.service_ids)
        elif kind == "version_sample" and self._on_version_sample is not None:
            self._on_version_sample(message.version_sample.report)
        elif kind == "edge_status":
            session.edge.record_status(message.edge_status)
            session.wake()
        elif kind == "goodbye":
            await self._dispatcher.handle_leave(session, is_join_aborted=message.goodbye.is_join_aborted)
        elif kind == "hello":
            raise invalid("a session must have only one hello")

    async def _queue_reports(
        self, session: WorkerSession, sequence: int, reports: tuple[TaskStatusReport, ...]
    ) -> None:
        await self._dispatcher.statuses.put(
            TaskStatusBatch(session.node_id, reports, lambda: session.acknowledge(sequence))
        )


def _parse_reports(reports: Iterable[pb.TaskReport]) -> tuple[TaskStatusReport, ...]:
    return tuple(TaskStatusReport(each.task_id, from_proto(each.status, TaskStatus).in_short()) for each in reports)


async def _write_all(messages: Iterable[pb.ManagerMessage], context: Any) -> None:
    """Write messages. A separate function, so that the last message is freed while the session waits for more."""
    for message in messages:
        await context.write(message)


async def _read_hello(requests: AsyncIterator[pb.WorkerMessage]) -> pb.Hello:
    try:
        async with asyncio.timeout(HELLO_DEADLINE_S):
            async for message in requests:
                if message.WhichOneof("message") != "hello":
                    break
                return message.hello
    except TimeoutError as error:
        raise SwarmError(Code.DEADLINE_EXCEEDED, f"no hello received within {HELLO_DEADLINE_S:g} s") from error
    raise invalid("a session must start with a hello")


def _updated_manager_status(manager: ManagerStatus | None, hello: pb.Hello) -> ManagerStatus | None:
    """Return a manager's status updated with the address and feature level from its node's hello."""
    if manager is None or not hello.manager_addr:
        return manager
    level = hello.feature_level or manager.feature_level
    return msgspec.structs.replace(manager, addr=hello.manager_addr, feature_level=level)


def _checked_description(description: NodeDescription) -> NodeDescription:
    """Return a node's description without invalid addresses, and with its lists and texts cut to their limits."""
    return msgspec.structs.replace(
        description,
        addresses=tuple(filter(None, map(checked_address, description.addresses[:MAX_NODE_ADDRESSES]))),
        mesh=checked_report(description.mesh),
        program_faults=_checked_faults(description.program_faults),
    )


def _checked_faults(faults: Sequence[ProgramFault]) -> tuple[ProgramFault, ...]:
    """Return a bounded number of faults with short, printable texts, since they are copied into tasks and alerts."""

    def checked(fault: ProgramFault) -> ProgramFault:
        program, problem, package, action = map(
            sanitize_text, (fault.program, fault.problem, fault.package, fault.action)
        )
        return ProgramFault(program, problem, tuple(map(sanitize_text, fault.uses[:MAX_FAULT_USES])), package, action)

    return tuple(map(checked, faults[:MAX_PROGRAM_FAULTS]))


def _register_node(
    node_id: str, hello: pb.Hello, description: NodeDescription, source: str, now_s: float
) -> Callable[[Transaction], None]:
    def change(tx: Transaction) -> None:
        node = tx.get(NODES, node_id)
        if node is None:
            raise node_removed()
        registered = msgspec.structs.replace(
            node,
            description=description,
            former_hostnames=record_hostname(tx, node, description.hostname),
            state=NodeState.READY,
            message="",
            absence=None,
            addr=hello.addr,
            data_addr=hello.data_addr,
            boot_id=hello.boot_id,
            manager=_updated_manager_status(node.manager, hello),
            former_boot_ids=former_boots(node, hello.boot_id),
        )
        registered = with_mesh_session(find_cluster(tx), node, registered, source)
        if registered != node:
            tx.update(NODES, msgspec.structs.replace(registered, updated_at=now_s))

    return change
