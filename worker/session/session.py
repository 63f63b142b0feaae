"""The worker's session with the leader: one gRPC stream, reopened with any manager when it ends.

Tasks keep running without a session. Each session starts with all statuses and a complete set of assignments, so only
unacknowledged statuses carry over from the previous one.

A node that cannot connect to the leader has a follower relay its session, until the direct path works again.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol

import grpc
import grpc.aio
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc, node_pb2, node_pb2_grpc
from swarmpy.api.v1.edge_pb2 import EdgeStatus, EdgeUpdate
from swarmpy.errors import Code, NotLeaderError, SwarmError
from swarmpy.model.cluster.firewall import FirewallSettings
from swarmpy.model.cluster.node import Capability, NodeDescription, NodeSecurity
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.networking.ping import MoveNotice
from swarmpy.model.storage.volume_copy import VolumeReport
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto
from swarmpy.rpc.dial import PING_S
from swarmpy.rpc.status import RELAY_KEY, connect_failure_reason, is_untrusted_peer, to_error
from swarmpy.util.aio.cancellation import race
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.assignments import AssignmentChanges, AssignmentReferences, diff, resolve
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.logs.catalog import LogCatalog
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.logs.subscriptions import LogSubscriptions
from swarmpy.worker.session import messages
from swarmpy.worker.session.backup_heartbeats import BackupHeartbeats
from swarmpy.worker.session.dns_queries import SessionDnsQueries
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder
from swarmpy.worker.session.heartbeat_thread import HeartbeatThread
from swarmpy.worker.session.local_node import SessionCallbacks, SessionHelloInfo
from swarmpy.worker.session.log_requests import SessionLogRequests
from swarmpy.worker.session.outbox import Outbox
from swarmpy.worker.session.role import NodeRemovalDetector
from swarmpy.worker.session.stats.reporters import SessionStatsReporter, TakeVersionCounts, VersionCountsReporter
from swarmpy.worker.session.stats.sampler import StatsSampler
from swarmpy.worker.task.runner import TaskRunner

RETRY_BASE_S: Final = 0.1
RETRY_CAP_S: Final = 4.0
RETURN_SPREAD_PERIODS: Final = 5
"""After a long outage, a large swarm's nodes return over this many heartbeat periods: about 50 nodes per second.

A thousand simultaneous handshakes would make the leader miss its Raft heartbeats. A new leader waits for six periods.
"""
# An unreachable host fails sooner, at the 5 s connect timeout. This timeout is long because a manager is slow while a
# thousand workers reconnect, and giving up early only adds to its load.
OPEN_TIMEOUT_S: Final = 15.0
SETTLED_AFTER_S: Final = 1.0
MAX_LISTING_WAIT_S: Final = 4.0
"""How long the reply to a probe waits for a new worker's first list of volumes. The leader waits for 5 s."""
DIRECT_PROBE_INTERVAL_S: Final = 10.0
"""The mean time between attempts to reach the leader directly, while a follower relays this node's session."""
ORIGINAL_WAIT_S: Final = 300.0
"""How long the former address of a swarm's only manager is tried. If a manager appears there, the other is a clone."""
ORIGINAL_PROBE_INTERVAL_S: Final = 2.0
MAX_PING_INTERVAL_S: Final = 20.0
"""The longest keepalive ping interval.

A new leader may use a shorter heartbeat period, and the node must find that leader before it is marked down.
"""
_HALTED: Final = "the swarm is halted, because its managers have older state: see `swarmpy alert issues` on a manager"
_log = structlog.get_logger()

SessionCall = grpc.aio.StreamStreamCall[pb.WorkerMessage, pb.ManagerMessage]


class Dialer(Protocol):
    """Opens gRPC channels to managers."""

    def dial(self, address: str, ping_s: float) -> grpc.aio.Channel:
        """Return a channel to `address` (host:port) with keepalive interval `ping_s`. The session closes it."""


def ping_interval_s(heartbeat_s: float) -> float:
    """Return the keepalive ping interval, in seconds, for a given heartbeat period.

    The interval grows with the period, because a ping costs a manager as much as a heartbeat does. The node still
    notices a dead leader in time, because a new leader waits six heartbeat periods for the node to reconnect.
    """
    return min(max(PING_S, heartbeat_s), MAX_PING_INTERVAL_S)


def retry_delay_s(failed_rounds: int, returning_period_s: float, rng: random.Random, *, was_open: bool) -> float:
    """Return the delay before the next attempt to open a session.

    Args:
        failed_rounds: how many times in a row every manager has been tried in vain; 0 while a round is in progress.
        returning_period_s: the heartbeat period if the swarm is large and has marked this node down; otherwise 0.
    """
    if returning_period_s and (failed_rounds or was_open):
        return rng.uniform(0.0, RETURN_SPREAD_PERIODS * returning_period_s)
    return full_jitter_s(failed_rounds - 1, rng, base_s=RETRY_BASE_S, cap_s=RETRY_CAP_S) if failed_rounds else 0.0


class ManagerUnreachableError(SwarmError):
    """No connection to a manager could be opened."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(Code.UNAVAILABLE, f"the manager at {address} cannot be reached: {reason}")


class ManagerSelector:
    """Picks managers round-robin, but follows a leader redirect first.

    The known addresses may all be stale, so addresses returned by a follower are added to the candidates.

    Attributes:
        first: an address to try once, before any other.
        unreachable_leader: the leader that a follower has named and that this node could not connect to. Its followers
            are asked to relay the session. An election clears it, so that nodes try each new leader directly.
    """

    def __init__(self, first: str = "") -> None:
        self._index = self._failures = 0
        self._redirect, self.first = "", first
        self._current = self._leader = self.unreachable_leader = ""
        self._discovered: tuple[str, ...] = ()

    def next(self, managers: Sequence[str]) -> str:
        """Return the next address to try. `managers` is the current list and must not be empty."""
        if self.first:
            self._current, self.first = self.first, ""
        elif self._redirect:
            self._current, self._redirect = self._redirect, ""
        else:
            candidates = self._candidates(managers)
            self._current = candidates[self._index % len(candidates)]
            self._index += 1
        return self._current

    def record_end(self, error: SwarmError, managers: Sequence[str], *, settled: bool) -> int:
        """Record how a session ended. Return the number of failed rounds if one just ended, or 0 to retry at once.

        A round is one connection attempt per manager; only consecutive failures count.

        Args:
            settled: the session stayed open for a while. One that ends immediately counts as a failed attempt.
        """
        if settled:
            self._discovered = ()
            # Try the next manager first, since this one may be a dead leader. Waiting for a timeout would use up the
            # time that the new leader gives this node to reconnect.
            if self._current in managers:
                self._index = managers.index(self._current) + 1
        self._redirect = ""
        if isinstance(error, NotLeaderError):
            self._leader, self._discovered = error.leader, error.managers
            # A redirect to the unreachable leader is ignored: this follower cannot relay, but the next follower may.
            if error.leader != self.unreachable_leader:
                self._redirect, self.unreachable_leader = error.leader, ""
        elif self._current == self._leader:
            self.unreachable_leader = self._leader if isinstance(error, ManagerUnreachableError) else ""
        self._failures = 0 if settled else self._failures + 1
        rounds, rest = divmod(self._failures, len(self._candidates(managers)))
        return rounds if not rest else 0

    def _candidates(self, managers: Sequence[str]) -> tuple[str, ...]:
        return (*managers, *(address for address in self._discovered if address not in managers))


class Session:
    """Keeps a worker connected to the cluster's leader.

    `managers` is the last known list of addresses. While a session is open, `connected_to` is the manager's address
    (otherwise empty) and `channel` can be used for other RPCs. `last_error` is why the last attempt ended or failed.
    """

    def __init__(
        self,
        *,
        runner: TaskRunner,
        endpoints: EndpointUpdateForwarder,
        logs: LogStore,
        timers: Timers,
        clock: Clock,
        rng: random.Random,
        introduction: SessionHelloInfo,
        managers: Sequence[str],
        callbacks: SessionCallbacks,
        dial_blocking: Callable[[str], grpc.Channel] | None = None,
        dial_outdated: Callable[[str], grpc.aio.Channel | None] = lambda _: None,
        sampler: StatsSampler | None = None,
        take_version_counts: TakeVersionCounts | None = None,
        first_address: str = "",
    ) -> None:
        """
        Args:
            managers: `host:port` of the known managers, at least one.
            dial_blocking: returns a channel for the thread that sends heartbeats while the event loop is blocked; None
                disables that thread.
            dial_outdated: returns a channel that trusts the previous root CA, or None if there is none.
            sampler: produces stats reports for the leader; None sends none.
            take_version_counts: returns request counts per service version since its last call; None sends none.
            first_address: the former address of this node, if it is the only manager and has just moved.
        """
        self._runner, self._endpoints, self._logs, self._timers = runner, endpoints, logs, timers
        self._clock, self._rng = clock, rng
        self._hello_info, self._callbacks = introduction, callbacks
        self._dial_blocking, self._dial_outdated = dial_blocking, dial_outdated
        self._sampler, self._take_version_counts = sampler, take_version_counts
        self._known = AssignmentReferences(node_id=introduction.node_id)
        self._reported_applied: tuple[int, tuple[str, ...]] = (0, ())
        self._outbox: Outbox | None = None
        self._volumes: VolumeReport | None = None
        self._has_listed_volumes = asyncio.Event()
        self._edge: EdgeStatus | None = None
        self._description: NodeDescription | None = None
        self._left = self._is_outdated = False
        self._ping_s = PING_S
        self._subscriptions: LogSubscriptions | None = None
        self._log_requests: SessionLogRequests | None = None
        self._dns_queries: SessionDnsQueries | None = None
        self._stats: SessionStatsReporter | None = None
        self._versions: VersionCountsReporter | None = None
        self._moved_to: tuple[str, ...] = ()
        self._moved_from: tuple[str, ...] = ()
        self._moved_at_s, self._former_address = 0.0, first_address
        self._selector = ManagerSelector(first_address)
        self._dialed = self._relayed_leader = ""
        self._backup = BackupHeartbeats(self._other_managers, introduction.boot_id, clock)
        self.managers = tuple(managers)
        self.connected_to = ""
        self.channel: grpc.aio.Channel | None = None
        self.last_error: SwarmError | None = None
        self.sessions = 0
        self.removal = NodeRemovalDetector()
        endpoints.subscribe(self)

    async def run(self, dialer: Dialer) -> None:
        """Keep a session open until cancelled or until the node leaves the cluster.

        When a session ends, every manager is tried without delay, following leader redirects first. After a failed
        round, back off for up to 100 ms, growing to at most 4 s.
        """
        async with asyncio.TaskGroup() as group:
            search = group.create_task(self._find_original(dialer))
            await race(self._reconnect(dialer), self._backup.run(lambda address: dialer.dial(address, self._ping_s)))
            search.cancel()

    def relay_to(self, address: str) -> str:
        """Return the follower that relays the session to the manager at `address`, or else an empty string."""
        return self.connected_to if address == self._relayed_leader else ""

    def _other_managers(self) -> list[str]:
        return [address for address in self.managers if address != self._dialed]

    async def _reconnect(self, dialer: Dialer) -> None:
        selector = self._selector
        while not self._left:
            address = selector.next(self._known_addresses())
            started_s, before = self._clock.monotonic(), self.sessions
            self.last_error = await self._run_once(dialer, address)
            self._runner.set_connected(is_connected=False)
            _log.info("session_ended", manager=address, error=self.last_error.message)
            now_s, was_open = self._clock.monotonic(), self.sessions > before
            if self.removal.record_end(self.last_error, now_s, was_open=was_open):
                self._stop_serving()
            if self.last_error.reason is Reason.NODE_CLONED:
                self._callbacks.cloned()
            settled = was_open and now_s - started_s >= SETTLED_AFTER_S
            rounds = selector.record_end(self.last_error, self._known_addresses(), settled=settled)
            returning_period_s = self._backup.period_s if self._backup.has_given_up else 0.0
            if delay_s := retry_delay_s(rounds, returning_period_s, self._rng, was_open=was_open):
                self._description = None
                await self._clock.sleep(delay_s)

    def on_move_notice(self, notice: MoveNotice) -> None:
        """Handle a known manager's notice that its address has changed: try the new address until a session is open."""
        if not self.connected_to and not set(notice.former_addrs).isdisjoint(self.managers):
            self._moved_to = (notice.addr,)
            self._moved_from, self._moved_at_s = self.managers, self._clock.monotonic()

    def _known_addresses(self) -> tuple[str, ...]:
        """Return the addresses to try. A manager that has moved may still turn out to be a clone, and then stops."""
        is_recent = self._clock.monotonic() - self._moved_at_s < 2 * ORIGINAL_WAIT_S
        return tuple(dict.fromkeys((*self.managers, *self._moved_to, *(self._moved_from if is_recent else ()))))

    async def _find_original(self, dialer: Dialer) -> None:
        """Connect to this manager's former address once a manager responds there, which may boot later than this."""
        address, deadline_s = self._former_address, self._clock.monotonic() + ORIGINAL_WAIT_S
        while address and self._clock.monotonic() < deadline_s:
            await self._clock.sleep(ORIGINAL_PROBE_INTERVAL_S)
            if self.connected_to == address or self._hello_info.clone_id() or len(self.managers) > 1:
                return
            if await self._responds(dialer, address):
                self._selector.first = address
                self.restart("a manager responds at this node's former address")

    async def _responds(self, dialer: Dialer, address: str) -> bool:
        async with dialer.dial(address, self._ping_s) as channel:
            try:
                await node_pb2_grpc.HealthStub(channel).Check(node_pb2.HealthRequest(), timeout=PING_S)
            except grpc.RpcError:
                return False
        return True

    def _stop_serving(self) -> None:
        """Drop the routes, their keys and the tasks, because this node was removed from the cluster."""
        self._callbacks.edge(EdgeUpdate(complete=True))
        self._callbacks.removed()
        self._callbacks.state_mark(b"")  # otherwise each attempt would report newer data again
        if self._runner.assignments:
            _log.warning("node_removed_stopping_tasks")
            self._runner.apply(AssignmentChanges(removed=tuple(self._runner.assignments)))

    def restart(self, reason: str) -> None:
        """End the current session, if any, so that the next one resynchronizes all state."""
        if self._outbox is not None:
            _log.info("session_restart_requested", reason=reason)
            self._description = None
            self._outbox.end()

    def resend_description(self, reason: str) -> None:
        """Restart the session to send a new node description, even if a session is being opened right now."""
        self._is_outdated = True
        self.restart(reason)

    def report_security(self, security: NodeSecurity) -> None:
        """Report the node's current certificate. Without a session, do nothing; the next session requests it."""
        if self._outbox is not None:
            self._outbox.security(security)

    def report_tunnel(self, result: pb.TunnelResult) -> None:
        """Report whether a tunnel was opened. Without a session, do nothing; the manager repeats its request."""
        if self._outbox is not None:
            self._outbox.put_tunnel_result(result)

    def report_volumes(self, report: VolumeReport) -> None:
        """Send the node's local volumes to the manager, now and at the start of each later session."""
        self._volumes = report
        self._has_listed_volumes.set()
        if self._outbox is not None:
            self._outbox.local_volumes(report)

    def report_edge(self, status: EdgeStatus) -> None:
        """Send the status of the node's routes to the manager, now and at the start of each later session."""
        self._edge = status
        if self._outbox is not None:
            self._outbox.edge(status)

    def leave(self, *, is_join_aborted: bool = False) -> None:
        """Tell the manager that this node has left its cluster; no session is opened after that."""
        self._left = True
        if self._outbox is not None:
            self._outbox.announce_leave(is_join_aborted=is_join_aborted)

    async def _describe(self) -> NodeDescription:
        """Return the node's description. It is cached across immediate reconnection attempts, unless it has changed."""
        if self._description is None or self._is_outdated:
            self._is_outdated = False
            self._description = await self._hello_info.describe()
        return self._description

    async def _run_once(self, dialer: Dialer, address: str) -> SwarmError:
        """Run one session with the manager at `address` and return the error that ended it."""
        description = await self._describe()
        channel, self._dialed = dialer.dial(address, self._ping_s), address
        leader = self._selector.unreachable_leader
        try:
            metadata = ((RELAY_KEY, leader),) if leader else None
            call: SessionCall = dispatcher_pb2_grpc.DispatcherStub(channel).Session(metadata=metadata)
            try:
                welcome = await self._open(call, description)
                if isinstance(welcome, pb.Refusal):
                    return await self._serve_halted(call, welcome, dialer)
                self.connected_to, self.channel, self._moved_to = address, channel, ()
                self._relayed_leader = self._selector.unreachable_leader = leader if welcome.is_relayed else ""
                self._backup.on_ack(welcome.heartbeat_period_s)
                self.sessions += 1
                self._runner.set_connected(is_connected=True, heartbeat_period_s=welcome.heartbeat_period_s)
                self._callbacks.opened()
                _log.info("session_opened", manager=address, session=welcome.session_id, is_relayed=welcome.is_relayed)
                return await self._serve(call, welcome.heartbeat_period_s, dialer)
            finally:
                self.connected_to, self.channel = "", None
                call.cancel()
        except grpc.RpcError as error:
            if (reason := connect_failure_reason(error)) is not None:
                is_outdated = is_untrusted_peer(error) and await self._report_newer_root(address, description)
                return _outdated_root_error(address) if is_outdated else ManagerUnreachableError(address, reason)
            return to_error(error)
        except TimeoutError:
            return SwarmError(Code.UNAVAILABLE, f"the manager at {address} did not respond within {OPEN_TIMEOUT_S:g} s")
        except SwarmError as error:
            return error
        except ValueError as error:
            return SwarmError(Code.CORRUPT, f"the manager at {address} sent an invalid message: {error}")
        finally:
            self._dialed = ""
            await channel.close()

    async def _report_newer_root(self, address: str, description: NodeDescription) -> bool:
        """Let a leader that was restored to before a rotation of the root CA halt. Return whether it is one.

        The previous root may have been replaced because its key had leaked, so nothing that the peer sends is obeyed.
        """
        if (channel := self._dial_outdated(address)) is None:
            return False
        info = self._hello_info
        hello = messages.newer_root_hello(description.hostname, clone_id=info.clone_id(), state_mark=info.state_mark())
        try:
            async with channel, asyncio.timeout(OPEN_TIMEOUT_S):
                call: SessionCall = dispatcher_pb2_grpc.DispatcherStub(channel).Session()
                message = await _exchange(call, hello)
                if message.HasField("probe"):
                    await _exchange(call, await self._reply_to(message.probe, description))
        except grpc.RpcError as error:
            return to_error(error).reason is Reason.STATE_OUTDATED
        except (SwarmError, TimeoutError):
            return False
        return True

    async def _leave_relay(self, dialer: Dialer) -> None:
        """Restart a relayed session once the leader can be reached. Return at once if the session is direct."""
        while self.connected_to and self._selector.unreachable_leader:
            await self._clock.sleep(self._rng.uniform(0.5, 1.5) * DIRECT_PROBE_INTERVAL_S)
            if await self._responds(dialer, self._relayed_leader):
                self._selector.unreachable_leader = ""
                self.restart("the leader can be reached directly")

    async def _open(self, call: SessionCall, description: NodeDescription) -> pb.Welcome | pb.Refusal:
        """Return the welcome, or the refusal of a halted swarm, whose stream stays open for logs and tunnels."""
        self._endpoints.on_session_start()
        self._reported_applied = self._endpoints.applied
        info = self._hello_info
        first = messages.hello(
            description,
            addr=info.addr,
            data_addr=info.data_addr,
            boot_id=info.boot_id,
            statuses=self._runner.statuses,
            applied=self._reported_applied,
            manager_addr=info.manager_addr(),
            feature_level=info.feature_level,
            clone_id=info.clone_id(),
            state_mark=info.state_mark(),
        )
        async with asyncio.timeout(OPEN_TIMEOUT_S):
            message = await _exchange(call, first)
            while message.WhichOneof("message") == "probe":
                message = await _exchange(call, await self._reply_to(message.probe, description))
            if message.WhichOneof("message") == "refusal":
                self._obey(message.refusal)
                if message.refusal.heartbeat_period_s:
                    return message.refusal
                message = await _read(call)  # raises the manager's explanation
        if message.WhichOneof("message") != "welcome":
            raise SwarmError(Code.CORRUPT, "the manager started a session without a welcome message")
        welcome = message.welcome
        if not messages.PROTOCOL_MIN <= welcome.protocol <= messages.PROTOCOL_MAX:
            raise SwarmError(
                Code.NOT_SUPPORTED,
                f"the manager uses protocol version {welcome.protocol}, but this node uses {messages.PROTOCOL_MAX}; "
                "run the same release on both",
            )
        dialed_s, self._ping_s = self._ping_s, ping_interval_s(welcome.heartbeat_period_s)
        # Restart the session if its channel was opened with pings too infrequent to detect a leader change in time.
        self._is_outdated |= dialed_s > 2 * self._ping_s
        self._update_managers(welcome.managers)
        self._callbacks.data_path_port(welcome.data_path_port)
        return welcome

    async def _reply_to(self, probe: pb.Probe, description: NodeDescription) -> pb.WorkerMessage:
        if not probe.wants_inventory:
            return messages.probe_reply(probe)
        if Capability.CONTAINER in description.capabilities:
            await wait_with_timeout(self._clock, MAX_LISTING_WAIT_S, self._has_listed_volumes.wait())
        wanted = {task.id: task.short_name for task in self._runner.assignments.values() if not task.must_stop}
        live = {task_id: name for task_id, name in wanted.items() if self._runner.is_live(task_id)}
        return messages.inventory(live, wanted.values(), self._volumes)

    def _obey(self, refusal: pb.Refusal) -> None:
        """Do what the leader requires of a node that gets no session. Stopped tasks keep their files and volumes."""
        self._runner.shut_down(refusal.stop_tasks, "another node has a newer task or newer data")
        if refusal.clone_id:
            self._runner.shut_down(self._runner.assignments, "another machine serves as this node")
            self._callbacks.edge(EdgeUpdate(complete=True))
            self._callbacks.clone_id(refusal.clone_id)
            # The clone of a swarm's only manager knows only its own address, but must hear of an admin's choice.
            self._update_managers(tuple(dict.fromkeys((*self.managers, self._dialed))))

    async def _serve_halted(self, call: SessionCall, refusal: pb.Refusal, dialer: Dialer) -> SwarmError:
        """Serve logs and tunnels, unless this node knows other managers, which may have the newer state."""
        self.last_error = error = SwarmError(Code.UNAVAILABLE, _HALTED, reason=Reason.STATE_OUTDATED)
        if not set(self.managers).issubset(refusal.managers):
            return error
        self._runner.set_connected(is_connected=False)
        return await self._serve(call, refusal.heartbeat_period_s, dialer)

    async def _serve(self, call: SessionCall, heartbeat_s: float, dialer: Dialer) -> SwarmError:
        outbox = Outbox(self._runner.reports, self._timers, heartbeat_s=heartbeat_s)
        outbox.open()
        self._outbox = outbox
        if self._is_outdated:
            outbox.end()
        if self._endpoints.applied != self._reported_applied:  # the revision changed while the session opened
            outbox.applied(*self._endpoints.applied)
        self.on_unserved_ports_change()
        if self._volumes is not None:
            outbox.local_volumes(self._volumes)
        if self._edge is not None:
            outbox.edge(self._edge)
        try:
            async with self._heartbeat_thread(heartbeat_s), asyncio.TaskGroup() as group:
                subscriptions = LogSubscriptions(self._logs, self._runner.is_live, outbox.put_chunk, group)
                self._subscriptions = subscriptions
                catalog, node_id = LogCatalog(self._logs, self._runner.service_tasks), self._hello_info.node_id
                self._log_requests = SessionLogRequests(catalog, node_id, outbox.put_log_reply, self._clock, group)
                self._dns_queries = SessionDnsQueries(self._callbacks.name_server, outbox.put_dns_response, group)
                self._stats = SessionStatsReporter(self._sampler, outbox.put_stats, group)
                take, send = self._take_version_counts, outbox.put_version_counts
                self._versions = VersionCountsReporter(take, send, self._clock, group)
                writer = group.create_task(_write(call, outbox))
                prober = group.create_task(self._leave_relay(dialer))
                ended = await self._read_all(call)
                if self.connected_to and not outbox.is_closing:
                    self._backup.on_leader_lost()
                writer.cancel()
                prober.cancel()
                subscriptions.close()
                self._log_requests.close()
                self._dns_queries.close()
                self._stats.close()
                self._versions.close()
            return ended
        finally:
            self._outbox = self._subscriptions = self._dns_queries = self._stats = self._versions = None
            self._log_requests = None
            outbox.close()

    def _heartbeat_thread(self, period_s: float) -> contextlib.AbstractAsyncContextManager[object]:
        """Return a context manager that runs the backup heartbeat thread, if one is configured."""
        if self._dial_blocking is None or not self.connected_to:
            return contextlib.nullcontext()
        return HeartbeatThread(partial(self._dial_blocking, self.connected_to), self._timers, period_s)

    async def _read_all(self, call: SessionCall) -> SwarmError:
        """Handle incoming messages until the stream ends, and return the error that ended it."""
        try:
            while True:
                self._handle(await _read(call))
        except grpc.RpcError as error:
            return to_error(error)
        except SwarmError as error:
            return error
        except ValueError as error:
            return SwarmError(Code.CORRUPT, f"the manager sent an invalid message: {error}")

    def _handle(self, message: pb.ManagerMessage) -> None:
        if message.state_mark:
            self._callbacks.state_mark(message.state_mark)
        match message.WhichOneof("message"):
            case "assignments":
                self._assign(message.assignments)
            case "endpoints":
                self._endpoints.forward(message.endpoints.update)
            case "drain":
                self._runner.drain(message.drain.settled, message.drain.busy)
            case "heartbeat_ack":
                assert self._outbox is not None, "messages are handled only during a session"
                self._backup.on_ack(message.heartbeat_ack.period_s)
                self._outbox.heartbeat_s = self._backup.period_s
            case "probe":
                assert self._outbox is not None, "messages are handled only during a session"
                self._outbox.put_probe_reply(messages.probe_reply(message.probe))
            case "status_ack":
                self._runner.reports.acknowledge(message.status_ack.sequence)
            case "log_subscription":
                self._subscribe(message.log_subscription)
            case "log_request":
                assert self._log_requests is not None, "messages are handled only during a session"
                self._log_requests.put(message.log_request)
            case "log_settings":
                self._logs.archive.configure(from_proto(message.log_settings, LogSettings))
            case "firewall":
                self._callbacks.firewall(from_proto(message.firewall, FirewallSettings))
            case "managers":
                self._update_managers(message.managers.managers)
            case "node":
                self._callbacks.role(messages.role_from_proto(message.node))
            case "name_question":
                assert self._dns_queries is not None, "messages are handled only during a session"
                self._dns_queries.put(message.name_question)
            case "tunnel_request":
                self._callbacks.tunnel(message.tunnel_request)
            case "stats_period":
                assert self._stats is not None, "messages are handled only during a session"
                self._stats.set_period(message.stats_period.period_s)
            case "version_sampling":
                assert self._versions is not None, "messages are handled only during a session"
                self._versions.set_enabled(message.version_sampling.enabled)
            case "network_keys":
                self._callbacks.network_keys(messages.ring_from_proto(message.network_keys))
            case "edge":
                self._callbacks.edge(message.edge)
            case "security":
                self._callbacks.security(messages.security_from_proto(message.security))

    def _assign(self, message: pb.Assignments) -> None:
        batch = messages.batch_from_proto(message)
        tasks, self._known = resolve(batch, self._known)
        self._runner.apply(diff(self._runner.assignments, batch, tasks))

    def _subscribe(self, message: pb.LogSubscription) -> None:
        assert self._subscriptions is not None, "messages are handled only during a session"
        if message.cancel:
            self._subscriptions.cancel(message.id)
        else:
            self._subscriptions.start(messages.subscription_from_proto(message))

    def _update_managers(self, managers: Sequence[str]) -> None:
        if managers and tuple(managers) != self.managers:
            self.managers = tuple(managers)
            self._callbacks.managers(self.managers)

    def on_endpoints_applied(self, revision: int, busy: tuple[str, ...]) -> None:
        if self._outbox is not None:
            self._outbox.applied(revision, busy)

    def on_endpoints_stale(self, reason: str) -> None:
        self.restart(reason)

    def on_client_waiting(self, service_id: str) -> None:
        if self._outbox is not None:
            self._outbox.wake_service(service_id)

    def on_unserved_ports_change(self) -> None:
        if self._outbox is not None:
            self._outbox.unserved_ports(self._endpoints.unserved_ports())


def _outdated_root_error(address: str) -> SwarmError:
    message = (
        f"the manager at {address} has the root CA from before the last rotation, as after a restore: restore a newer "
        "snapshot there, or run `swarmpy swarm leave` here and join again"
    )
    return SwarmError(Code.UNAVAILABLE, message, reason=Reason.STATE_OUTDATED)


async def _read(call: SessionCall) -> pb.ManagerMessage:
    """Return the next message.

    Raises:
        SwarmError: UNAVAILABLE if the manager closed the stream cleanly.
        grpc.RpcError: the stream failed.
    """
    message: Any = await call.read()
    if message is grpc.aio.EOF:
        raise SwarmError(Code.UNAVAILABLE, "the manager ended the session")
    assert isinstance(message, pb.ManagerMessage), "the stub decodes only ManagerMessage"
    return message


async def _exchange(call: SessionCall, message: pb.WorkerMessage) -> pb.ManagerMessage:
    with contextlib.suppress(asyncio.InvalidStateError):  # the call ended; the read raises the cause
        await call.write(message)
    return await _read(call)


async def _write(call: SessionCall, outbox: Outbox) -> None:
    try:
        await outbox.drain_to(call.write)
        await call.done_writing()
    except (grpc.RpcError, asyncio.InvalidStateError):
        return  # the stream ended; the reader reports the cause
