"""The asynchronous client."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self

from swarmpy.api.v1 import control_pb2
from swarmpy.client import reach
from swarmpy.client.call import DEFAULT_TIMEOUT_S, Caller
from swarmpy.client.contexts import ContextStore
from swarmpy.client.manager_check import ManagerCheck
from swarmpy.client.paths import Sockets, sockets
from swarmpy.client.paths import state_dir as find_state_dir
from swarmpy.client.transport import ClientTransport, GrpcTransport
from swarmpy.client.user_context import UserPortContext, parse_hosts
from swarmpy.client.user_transport import UserTransport
from swarmpy.errors import Code, SwarmError, node_removed
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock, SystemClock

# Each object type's module is imported on first use, because a command needs only one or two.
if TYPE_CHECKING:
    from swarmpy.client.adoptions import Adoptions
    from swarmpy.client.alerts import Alerts
    from swarmpy.client.audit import Audit
    from swarmpy.client.backups import Backups, NodeBackups
    from swarmpy.client.cluster import ClusterCalls
    from swarmpy.client.configs import Configs
    from swarmpy.client.containers import Containers
    from swarmpy.client.deploys import Deploys
    from swarmpy.client.host_paths import HostPaths
    from swarmpy.client.images import Images
    from swarmpy.client.local import LocalNode
    from swarmpy.client.local_networks import LocalNetworks
    from swarmpy.client.log_lines import LogBatch, PurgedLogs
    from swarmpy.client.networks import Networks
    from swarmpy.client.node_client import NodeClient
    from swarmpy.client.nodes import Nodes
    from swarmpy.client.operations import Operations
    from swarmpy.client.ping import Ping
    from swarmpy.client.progress import Progress
    from swarmpy.client.remote import RemoteSockets
    from swarmpy.client.results import Changes, NodeInfo, ObjectKind
    from swarmpy.client.routes import Routes
    from swarmpy.client.secrets import Secrets
    from swarmpy.client.services import Services
    from swarmpy.client.sso import Sso
    from swarmpy.client.stats import Stats
    from swarmpy.client.swarm_images import SwarmImages
    from swarmpy.client.tasks import Tasks
    from swarmpy.client.transfers import Transfers
    from swarmpy.client.upgrades import Upgrades
    from swarmpy.client.users import Users, UserTokens
    from swarmpy.client.volumes import Volumes
    from swarmpy.model.logs.requests import RequestFilter
    from swarmpy.model.reports.event import NodeEvent
    from swarmpy.model.workload.service import Service


class Client:
    """The async client of a node and its managers. Use `async with Client.connect(...) as client`.

    Calls raise only `SwarmError`. Each has a deadline, and transient errors are retried until then. A retried mutation
    keeps its request id, so it takes effect only once.
    """

    def __init__(
        self,
        at: Sockets | UserTransport,
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        clock: Clock | None = None,
        stale: bool = False,
        transport: Callable[..., ClientTransport] = GrpcTransport,
        remote: RemoteSockets | None = None,
    ) -> None:
        """Create a client that connects through `at`: a node's sockets, or a remote user's connection.

        This needs a running event loop.

        Args:
            timeout_s: the default timeout of a call.
            stale: read from this node's manager even if it is out of date; this needs no quorum.
            transport: the factory for the `ClientTransport`.
            remote: the owner of `at` if the node is reached over SSH; the client closes it.
        """
        clock = clock or SystemClock()
        self.remote = remote
        self._transport: ClientTransport = at if isinstance(at, UserTransport) else transport(at, stale=stale)
        self._control = self._transport.control(control_pb2, "Control")
        to_managers = partial(Caller, timeout_s=timeout_s, clock=clock, managers=ManagerCheck(self._control))
        if isinstance(at, UserTransport):
            self._local = Caller(at.connect, timeout_s, clock, explain=at.fail_over)
            self._call = to_managers(at.connect, explain=lambda: self._fail_over_user_port(at))
        else:
            self._local = Caller(remote.check_node if remote else lambda: reach.check_node(at), timeout_s, clock)
            explain = self._fail_over if remote else self._check_member
            self._call = to_managers(lambda: self._check_control(at), explain=explain)

    @classmethod
    def connect(
        cls,
        *,
        state_dir: Path | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        environ: Mapping[str, str] | None = None,
        clock: Clock | None = None,
        stale: bool = False,
        transport: Callable[..., ClientTransport] = GrpcTransport,
        context: str | None = None,
    ) -> Self:
        """Return a client for the node or context that the CLI would use. It connects on the first call.

        Args:
            state_dir: the node's state directory; defaults to `SWARMPY_STATE_DIR`, then to the user's own.
            environ: the environment variables; defaults to `os.environ`.
            timeout_s, clock, stale, transport: see `__init__`.
            context: the name of a context from `swarmpy context create`, or `default` for the local node.

        Raises:
            SwarmError: NOT_FOUND if there is no such context; UNAUTHENTICATED if it needs a token and there is none.
        """
        environ = os.environ if environ is None else environ
        selected = ContextStore(environ).select(context, state_dir)
        if selected is None:
            at = sockets(find_state_dir(state_dir, environ))
            return cls(at, timeout_s=timeout_s, clock=clock, stale=stale, transport=transport)
        if isinstance(selected, UserPortContext):
            token = selected.read_token(environ)
            return cls.connect_to(selected.url, token, timeout_s=timeout_s, clock=clock, stale=stale)
        from swarmpy.client.remote import ContextConnection, RemoteSockets

        remote = RemoteSockets(ContextConnection(selected, environ), close_connection=True)
        return cls(remote.sockets, timeout_s=timeout_s, clock=clock, stale=stale, transport=transport, remote=remote)

    @classmethod
    def connect_to(
        cls,
        hosts: str,
        token: str | None = None,
        *,
        root_digest: str = "",
        timeout_s: float = DEFAULT_TIMEOUT_S,
        clock: Clock | None = None,
        stale: bool = False,
    ) -> Self:
        """Return a client for a cluster's user port. It connects on the first call, and fails over between `hosts`.

        Args:
            hosts: the managers, as `HOST[:PORT][,HOST[:PORT]...]`.
            token: a token from `swarmpy token create`. It includes the digest by which the managers are verified.
            root_digest: that digest alone, instead of a token, for the calls that need no credential.
            timeout_s, clock, stale: see `__init__`.

        Raises:
            SwarmError: INVALID_ARGUMENT if the hosts or the token are malformed.
        """
        from swarmpy.client.user_port import UserPortTransport
        from swarmpy.security.user_tokens import parse_user_token

        addresses, text = parse_hosts(hosts, "the host"), ""
        if token is not None or not root_digest:
            parsed = parse_user_token(token or "")
            root_digest, text = parsed.root_digest, parsed.text
        return cls(UserPortTransport(addresses, root_digest, text, stale=stale), timeout_s=timeout_s, clock=clock)

    @property
    def has_node(self) -> bool:
        """Whether the client is connected to a node's own API.

        A client on the managers' port for remote users is not, and reaches nodes only through `on_node`.
        """
        return not isinstance(self._transport, UserTransport)

    def watch(
        self, *, kinds: Sequence[ObjectKind] = (), since: int = 0, service_id: str = ""
    ) -> AsyncGenerator[Changes]:
        """Yield store changes after revision `since` (0: from now on). The first response arrives immediately.

        Args:
            kinds: the object kinds to watch; empty for all.
            service_id: watch only this service and its tasks, plus nodes if `kinds` includes them.
        """
        from swarmpy.client import streams

        return streams.watch(self._control, self._call, kinds=kinds, since=since, service_id=service_id)

    async def recent_events(
        self, *, since: float, until: float = 0.0, detailed: bool = False
    ) -> tuple[list[NodeEvent], int]:
        """Return the swarm events in this manager's history, and the store revision up to which they are complete.

        Args:
            since, until: Unix timestamps; 0 is no limit.
            detailed: add the events that Docker does not have, such as task failures. If events may be missing, the
                list starts with markers of kind `events` and action `gap`.
        """
        from swarmpy.api.v1 import events_pb2
        from swarmpy.client.streams import to_events

        stub = self._transport.control(events_pb2, "EventHistory")
        request = events_pb2.ListEventsRequest(since=since, until=until, detailed=detailed)
        return to_events(await self._call(stub.ListEvents, request))

    def watch_detailed_events(self, *, since: int = 0) -> AsyncGenerator[tuple[list[NodeEvent], int]]:
        """Yield lists of events that Docker does not report, such as task failures, each with its store revision.

        The stream starts after revision `since` (0: from now on), and the first response arrives immediately. A reader
        that falls too far behind gets a `gap` event, which marks that events are missing.
        """
        from swarmpy.api.v1 import events_pb2
        from swarmpy.client.streams import to_events

        stub = self._transport.control(events_pb2, "EventHistory")
        request = events_pb2.FollowDetailedEventsRequest(revision=since)
        return self._call.read(lambda: stub.FollowDetailedEvents(request), to_events)

    def logs(
        self,
        ref: str,
        *,
        follow: bool = False,
        tail: int | None = None,
        since: float = 0.0,
        until: float = 0.0,
    ) -> AsyncGenerator[LogBatch]:
        """Yield the logs of a service's current tasks or of one task. For removed tasks, see `search_logs`.

        Args:
            tail: how many of each task's last lines to return; None for all.
            since, until: Unix timestamps; 0 is no limit.
        """
        from swarmpy.api.v1 import logs_pb2
        from swarmpy.client.log_search import search_logs

        request = logs_pb2.SearchLogsRequest(
            ref=ref, follow=follow, tail=tail, since=since, until=until, current_only=True
        )
        return search_logs(self._transport.control(logs_pb2, "Logs"), self._call, request)

    def search_logs(
        self,
        ref: str = "",
        *,
        stack: str = "",
        grep: str = "",
        since: float = 0.0,
        until: float = 0.0,
        tail: int | None = None,
        last: int | None = None,
        follow: bool = False,
        before: int = 0,
        after: int = 0,
        stderr_only: bool = False,
    ) -> AsyncGenerator[LogBatch]:
        """Yield the logs of a service, a task or a stack from all nodes, in time order, even if it was removed.

        Args:
            ref: a service or a task. Give either this or `stack`.
            grep: an RE2 regular expression that lines must match.
            since, until: Unix timestamps; 0 is no limit.
            tail: how many of each task's last matching lines to return; None for all. A service's removed tasks on one
                node count as one task.
            last: how many of the whole result's last lines to return, at most 10,000; None for all.
            follow: continue with new lines as they arrive, until the service or stack is removed, or the task stops.
            before, after: how many lines of the same task to return around each match of `grep`, at most 1,000.
            stderr_only: match only lines of standard error.

        Raises:
            SwarmError: NOT_FOUND if the service, task or stack neither exists nor has logs; INVALID_ARGUMENT if `grep`
                is invalid.
        """
        from swarmpy.api.v1 import logs_pb2
        from swarmpy.client.log_search import search_logs

        request = logs_pb2.SearchLogsRequest(
            ref=ref,
            stack=stack,
            grep=grep,
            since=since,
            until=until,
            tail=tail,
            last=last,
            follow=follow,
            stderr_only=stderr_only,
            before=before,
            after=after,
            context_since=since,
        )
        return search_logs(self._transport.control(logs_pb2, "Logs"), self._call, request)

    def search_requests(
        self, wanted: RequestFilter, *, grep: str = "", since: float = 0.0, until: float = 0.0, last: int | None = None
    ) -> AsyncGenerator[LogBatch]:
        """Yield the failed and slow requests that nodes keep for routes, in the order in which they ended.

        `KeptRequest.parse` reads a line, whose `slot` is its route. The other arguments are those of `search_logs`.

        Raises:
            SwarmError: NOT_FOUND if `wanted` names something that neither exists nor has kept requests.
        """
        from swarmpy.api.v1 import logs_pb2
        from swarmpy.client.log_search import search_logs

        requests = logs_pb2.RequestFilter(
            route=wanted.route, service=wanted.service, stack=wanted.stack, kinds=wanted.kinds
        )
        request = logs_pb2.SearchLogsRequest(requests=requests, grep=grep, since=since, until=until, last=last)
        return search_logs(self._transport.control(logs_pb2, "Logs"), self._call, request)

    async def quote_logs(self, ref: str) -> tuple[str, ...]:
        """Return the last 20 lines of a task as printable text, with its environment values and secrets masked.

        The result is empty if the task's node does not respond within a few seconds.
        """
        from swarmpy.api.v1 import logs_pb2

        stub = self._transport.control(logs_pb2, "Logs")
        return tuple((await self._call(stub.QuoteLogs, logs_pb2.QuoteLogsRequest(ref=ref), None)).lines)

    async def purge_logs(self, ref: str) -> PurgedLogs:
        """Delete the logs of a service or a task, even a removed one, on all nodes that respond."""
        from swarmpy.api.v1 import logs_pb2
        from swarmpy.client.log_search import purge_logs

        return await purge_logs(self._transport.control(logs_pb2, "Logs"), self._call, ref)

    async def drain(self, ref: str, *, on_wait: Callable[[str], None] = lambda message: None) -> list[str]:
        """Set a node's availability to drain, and wait until its tasks have left and their replacements are ready.

        Returns the replicas that have found no other node, each with the reason. Volumes stay on the node.

        Args:
            on_wait: a callback for each change in what the drain waits for.

        Raises:
            SwarmError: DEADLINE_EXCEEDED if the drain has made no progress for ten minutes; it then continues.
                FAILED_PRECONDITION if the tasks have left, but a replacement keeps failing.
        """
        from swarmpy.client.drain import drain

        return await drain(self, self._call.clock, ref, on_wait)

    async def converge(
        self, service: Service, *, rollback: bool = False, show: Callable[[Progress], None] = lambda progress: None
    ) -> Progress:
        """Wait until a service's tasks match its spec, and the managers have confirmed that the new version works.

        The wait also ends if the update needs a call to `promote` or `resume`; `awaits` in the result says which.

        Args:
            service: as returned by `create`, `update` or `rollback`.
            rollback: whether that call was a rollback.
            show: a callback for each change in progress.

        Raises:
            SwarmError: FAILED_PRECONDITION if the version is bad, the update paused or was rolled back, or no more
                tasks will be started; DEADLINE_EXCEEDED if the service made no progress for ten minutes.
        """
        from swarmpy.client.service_wait import ServiceWait

        return await ServiceWait(self, service, rollback=rollback, now=self._call.clock.now()).follow(show)

    @cached_property
    def services(self) -> Services:
        from swarmpy.client.services import Services

        return Services(self._control, self._call, self.on_node, self.search_logs)

    @cached_property
    def tasks(self) -> Tasks:
        from swarmpy.client.tasks import Tasks

        return Tasks(self._control, self._call)

    @cached_property
    def nodes(self) -> Nodes:
        from swarmpy.client.nodes import Nodes

        return Nodes(self._control, self._call)

    @cached_property
    def networks(self) -> Networks:
        from swarmpy.client.networks import Networks

        return Networks(self._control, self._call)

    @cached_property
    def configs(self) -> Configs:
        from swarmpy.client.configs import Configs

        return Configs(self._control, self._call)

    @cached_property
    def secrets(self) -> Secrets:
        from swarmpy.client.secrets import Secrets

        return Secrets(self._control, self._call)

    @cached_property
    def cluster(self) -> ClusterCalls:
        from swarmpy.client.cluster import ClusterCalls

        return ClusterCalls(self._control, self._call)

    @cached_property
    def alerts(self) -> Alerts:
        from swarmpy.api.v1 import alerts_pb2
        from swarmpy.client.alerts import Alerts

        return Alerts(self._transport.control(alerts_pb2, "Alerts"), self._call)

    @cached_property
    def backups(self) -> Backups:
        from swarmpy.api.v1 import backups_pb2, restores_pb2
        from swarmpy.client.backups import Backups

        control = self._transport.control
        return Backups(control(backups_pb2, "Backups"), control(restores_pb2, "Restores"), self._call)

    @cached_property
    def operations(self) -> Operations:
        from swarmpy.api.v1 import operations_pb2
        from swarmpy.client.operations import Operations

        return Operations(self._transport.control(operations_pb2, "Operations"), self._call)

    @cached_property
    def transfers(self) -> Transfers:
        from swarmpy.api.v1 import transfers_pb2
        from swarmpy.client.transfers import Transfers

        return Transfers(self._transport.control(transfers_pb2, "Transfers"), self._call, self.on_node)

    @cached_property
    def swarm_images(self) -> SwarmImages:
        from swarmpy.api.v1 import swarm_images_pb2
        from swarmpy.client.swarm_images import SwarmImages

        stub = self._transport.control(swarm_images_pb2, "SwarmImages")
        return SwarmImages(stub, self._call, lambda node_id: self.on_node(node_id).image_copies)

    @cached_property
    def deploys(self) -> Deploys:
        from swarmpy.api.v1 import deploys_pb2
        from swarmpy.client.deploys import Deploys

        return Deploys(self._transport.control(deploys_pb2, "Deploys"), self._call)

    @cached_property
    def upgrades(self) -> Upgrades:
        from swarmpy.api.v1 import upgrades_pb2
        from swarmpy.client.upgrades import Upgrades

        stub = self._transport.control(upgrades_pb2, "Upgrades")
        return Upgrades(stub, self._call, lambda node_id: self.on_node(node_id).releases)

    @cached_property
    def users(self) -> Users:
        from swarmpy.api.v1 import access_pb2
        from swarmpy.client.users import Users

        return Users(self._transport.control(access_pb2, "Access"), self._call)

    @cached_property
    def tokens(self) -> UserTokens:
        from swarmpy.api.v1 import access_pb2
        from swarmpy.client.users import UserTokens

        return UserTokens(self._transport.control(access_pb2, "Access"), self._call, self.cluster)

    @cached_property
    def sso(self) -> Sso:
        from swarmpy.api.v1 import sso_pb2
        from swarmpy.client.sso import Sso

        return Sso(self._transport.control(sso_pb2, "Sso"), self._call)

    @cached_property
    def audit(self) -> Audit:
        from swarmpy.api.v1 import audit_pb2
        from swarmpy.client.audit import Audit

        return Audit(self._transport.control(audit_pb2, "Audit"), self._call)

    @cached_property
    def routes(self) -> Routes:
        from swarmpy.api.v1 import edge_pb2
        from swarmpy.client.routes import Routes

        return Routes(self._transport.control(edge_pb2, "Routes"), self._call)

    @cached_property
    def stats(self) -> Stats:
        """The resource usage and traffic of the cluster's services, tasks and nodes."""
        from swarmpy.api.v1 import stats_pb2
        from swarmpy.client.stats import Stats

        return Stats(self._transport.control(stats_pb2, "Stats"), self._call)

    @cached_property
    def adoptions(self) -> Adoptions:
        """The calls of `stack deploy --adopt`, which are not a stable API."""
        from swarmpy.api.v1 import adoptions_pb2
        from swarmpy.client.adoptions import Adoptions

        return Adoptions(self._transport.control(adoptions_pb2, "Adoptions"), self._call)

    @cached_property
    def host_paths(self) -> HostPaths:
        """The sources of bind mounts on the cluster's nodes."""
        from swarmpy.api.v1 import host_paths_pb2
        from swarmpy.client.host_paths import HostPaths

        return HostPaths(self._transport.control(host_paths_pb2, "HostPaths"), self._call)

    @cached_property
    def ping(self) -> Ping:
        """Tests of the network between the cluster's nodes."""
        from swarmpy.api.v1 import ping_pb2
        from swarmpy.client.ping import Ping

        return Ping(self._transport.control(ping_pb2, "Ping"), self._call)

    @cached_property
    def node(self) -> LocalNode:
        """Calls about this node, which work whether or not it is in a cluster."""
        from swarmpy.api.v1 import node_pb2
        from swarmpy.client.local import LocalNode

        return LocalNode(self._transport.node(node_pb2, "LocalNode"), self._local)

    @cached_property
    def node_backups(self) -> NodeBackups:
        """This node's access to backup targets, which works without a cluster."""
        from swarmpy.api.v1 import backups_pb2
        from swarmpy.client.backups import NodeBackups

        return NodeBackups(self._transport.node(backups_pb2, "NodeBackups"), self._local)

    @cached_property
    def containers(self) -> Containers:
        """The containers of this node."""
        from swarmpy.api.v1 import containers_pb2
        from swarmpy.client.containers import Containers

        return Containers(self._transport.node(containers_pb2, "Containers"), self._local)

    @cached_property
    def images(self) -> Images:
        """The images of this node, and its registries."""
        from swarmpy.api.v1 import images_pb2
        from swarmpy.client.images import Images

        return Images(self._transport.node(images_pb2, "Images"), self._local)

    @cached_property
    def local_networks(self) -> LocalNetworks:
        """This node's local networks."""
        from swarmpy.api.v1 import local_networks_pb2
        from swarmpy.client.local_networks import LocalNetworks

        return LocalNetworks(self._transport.node(local_networks_pb2, "LocalNetworks"), self._local)

    @cached_property
    def volumes(self) -> Volumes:
        """The volumes of this node."""
        from swarmpy.api.v1 import volumes_pb2
        from swarmpy.client.volumes import Volumes

        return Volumes(self._transport.node(volumes_pb2, "Volumes"), self._local)

    def on_node(self, ref: str) -> NodeClient:
        """Return the calls for any node of the cluster, by its name or id. They go through this client's manager."""
        from swarmpy.client.node_client import NodeClient

        return NodeClient(ref, self._transport, self._call)

    async def _check_control(self, at: Sockets) -> None:
        """Raise an explanatory error if the manager is unreachable. The check is skipped while connected."""
        if self._transport.is_connected:
            return
        if self.remote is not None:
            await self.remote.check_control()
        else:
            await reach.check_control(at, self._info)

    async def _fail_over(self) -> None:
        """Choose a manager again for the next call. A manager that hangs or has no quorum does not disconnect."""
        if self.remote is not None and self._transport.is_connected:
            await self.remote.check_control()
            if self.remote.has_one_host:
                await self._check_member()

    async def _fail_over_user_port(self, transport: UserTransport) -> None:
        try:
            if transport.is_connected:
                await self._check_member()
        finally:
            await transport.fail_over()

    async def _check_member(self) -> None:
        """Raise if this node was removed from the swarm, or if its disk keeps its manager from working.

        The node's own manager process cannot know of a removal, because the other managers just stop contacting it.
        """
        try:
            node = await self.node.info(timeout_s=2.0)  # the node waits up to a second for containerd
        except SwarmError:
            return  # the original error is more informative
        if node.error_reason == Reason.NODE_REMOVED:
            raise node_removed()
        if problem := reach.describe_disk_problem(node):
            raise SwarmError(Code.UNAVAILABLE, problem)

    async def _info(self) -> NodeInfo:
        return await self.node.info()

    async def aclose(self) -> None:
        """Close the connections to the node and to the manager."""
        try:
            await self._transport.close()
        finally:
            if self.remote is not None:
                await self.remote.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        is_unavailable = isinstance(error, SwarmError) and error.code is Code.UNAVAILABLE
        try:
            if self.remote is not None and is_unavailable and (cause := await self.remote.find_lost_login()):
                raise cause from error
        finally:
            await self.aclose()
