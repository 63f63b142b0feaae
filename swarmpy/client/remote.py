"""Access to a cluster through a context: the choice among its hosts, and local sockets that forward to them."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import shutil
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Final, TypeVar

from swarmpy.client.contexts import ContextStore, RemoteContext, SshHost
from swarmpy.client.host_status import (
    CHECK_REQUEST,
    CLUSTER_REQUEST,
    MACHINE_REQUEST,
    MEMBERS_REQUEST,
    ClusterStatus,
    MachineStatus,
    MembersStatus,
    SocketStatus,
)
from swarmpy.client.paths import Sockets
from swarmpy.client.ssh import SshConnection, make_socket_directory
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.cancellation import run_to_completion

T = TypeVar("T")

CONTROL: Final = "control"
NODE: Final = "node"
DIAGNOSIS_TIMEOUT_S: Final = 2.0


def arrange_hosts(hosts: Sequence[SshHost], node_ids: Mapping[str, str], members: MembersStatus) -> tuple[SshHost, ...]:
    """Return the hosts in the order to try: managers and unknown nodes first, then workers.

    Workers are kept because they may be promoted again. The hosts of removed nodes are dropped.
    """
    first = (host for host in hosts if str(host) not in node_ids or node_ids[str(host)] in members.managers)
    return (*first, *(host for host in hosts if node_ids.get(str(host)) in members.workers))


class ContextConnection:
    """The SSH logins of a context. Clients may use this object one after another, but calls must not overlap.

    Calls to the cluster go to the first host that runs a manager with a quorum, and move on when that fails, but never
    to another cluster. Calls to the node stay with the host that they first went to: a retried `rm` must not reach
    another machine.
    """

    def __init__(
        self,
        context: RemoteContext,
        environ: Mapping[str, str],
        *,
        prompts: bool = True,
        warn: Callable[[str], None] | None = None,
        connect: Callable[..., SshConnection] = SshConnection,
    ) -> None:
        """Create the connection; it logs in on first use.

        Args:
            prompts: whether ssh may prompt on the terminal.
            warn: receives warnings, such as one for each host that is skipped.
        """
        self.context = context
        self._connect = functools.partial(connect, state_dir=context.state_dir, environ=environ, prompts=prompts)
        self._warn = warn or (lambda _: None)
        self._store = ContextStore(environ)
        self._cluster_id = self._store.cluster_id(context.name)
        self._candidates = list(context.hosts)
        self._logins: dict[SshHost, SshConnection] = {}
        self._chosen: dict[str, SshHost] = {}

    @property
    def manager_host(self) -> SshHost | None:
        """The host that `check_control` chose last."""
        return self._chosen.get(CONTROL)

    async def check_control(self) -> None:
        """Choose a host with a running manager, or raise an error with the reason for each host.

        If no manager has a quorum, the first is chosen anyway, for `swarm status` and stale reads.
        """
        failures: dict[SshHost, SwarmError] = {}
        last_resort: SshHost | None = None
        for host in tuple(self._candidates):
            # Move it to the end first, so that a caller who gives up on a silent host tries another one next time.
            self._candidates.remove(host)
            self._candidates.append(host)
            try:
                has_quorum = await self._check_manager(host)
            except SwarmError as error:
                failures[host] = error
                continue
            if has_quorum:
                await self._choose_manager(host, failures)
                if failures or str(host) not in self._store.node_ids(self.context.name):
                    await self.update_hosts()
                return
            failures[host] = SwarmError(Code.UNAVAILABLE, f"the manager on {host} has no quorum")
            last_resort = last_resort or host
        if last_resort is None:
            raise self._combine(failures)
        await self._choose_manager(last_resort, dict(takewhile(lambda item: item[0] != last_resort, failures.items())))

    async def check_node(self) -> None:
        """Raise unless the node can be reached. If no host runs a manager, use the first that accepts the login."""
        if NODE not in self._chosen:
            try:
                await self.check_control()
            except SwarmError as error:
                if not self._logins:
                    raise
                self._chosen[NODE] = next(host for host in self.context.hosts if host in self._logins)
                if self._chosen[NODE] != self.context.hosts[0]:
                    self._warn(f"using {self._chosen[NODE]}, because no manager is available: {error.message}")
            else:
                self._chosen[NODE] = self._chosen[CONTROL]
        status = await self._request_node(CHECK_REQUEST, SocketStatus)
        if status.node is not None:
            raise self._combine({self._chosen[NODE]: status.node.to_error()})

    async def update_hosts(self) -> None:
        """Remove the hosts of removed nodes from the stored context, and put those of workers last.

        Otherwise every later command would try those hosts first. A host is identified by the node that was last seen
        on it, since its SSH name may be an alias, or an address that the swarm does not know.
        """
        name, chosen = self.context.name, self.manager_host
        if chosen is None or len(self.context.hosts) == 1 or name not in self._store.names():
            return
        try:
            members = await self._request(chosen, MEMBERS_REQUEST, MembersStatus)
            if not members.node_id or not isinstance(stored := self._store.get(name), RemoteContext):
                return
            self._store.record_node_id(name, chosen, members.node_id)
            hosts = arrange_hosts(stored.hosts, self._store.node_ids(name), members)
            if hosts and hosts != stored.hosts:
                self._store.save(stored._replace(hosts=hosts))
                for host in (host for host in stored.hosts if host not in hosts):
                    self._warn(f'removed {host} from context "{name}", because its node has left the swarm')
        except SwarmError as error:  # a CI job may have a read-only configuration
            self._warn(f"cannot update the hosts of this context: {error.message}")

    async def machine(self) -> MachineStatus:
        """Return the details of the node's machine."""
        await self.check_node()
        return await self._request_node(MACHINE_REQUEST, MachineStatus)

    async def find_lost_login(self) -> SwarmError | None:
        """Check the SSH connections in use, and return the error of one that has dropped, if any."""
        for host in self._logins.keys() & self._chosen.values():
            try:
                await self._logins[host].request(CHECK_REQUEST, SocketStatus)
            except SwarmError as error:
                return self._combine({host: error})
        return None

    def forward(self, connection: socket.socket, name: str) -> subprocess.Popen[bytes] | None:
        """Connect an accepted socket to the chosen host's socket `name`. Return None if that host is not connected."""
        login = self._logins.get(self._chosen[name]) if name in self._chosen else None
        return login.forward(connection, name) if login is not None and login.is_alive else None

    def close(self) -> None:
        while self._logins:
            self._logins.popitem()[1].close()

    async def _check_manager(self, host: SshHost) -> bool:
        """Raise unless the host runs a manager of this context's cluster. Return False if it has no quorum."""
        status = await self._request(host, CHECK_REQUEST, SocketStatus)
        if status.control is not None:
            raise status.control.to_error()
        if len(self.context.hosts) == 1:
            return True  # with no other host to choose, skip the cluster check, which loads gRPC on the host
        cluster = await self._request(host, CLUSTER_REQUEST, ClusterStatus)
        if not cluster.cluster_id:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"the manager on {host} does not respond: run `journalctl -u swarmpyd` on that host to see why",
            )
        if not self._cluster_id:
            self._record_cluster_id(cluster.cluster_id)
        if cluster.cluster_id != self._cluster_id:
            await self._log_out(host)
            raise precondition(
                f"the host belongs to cluster {cluster.cluster_id}, but this context is for cluster "
                f"{self._cluster_id}: remove the context, and create it again with the hosts of one cluster"
            )
        return cluster.has_quorum

    def _record_cluster_id(self, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        try:
            self._store.record_cluster_id(self.context.name, cluster_id)
        except SwarmError as error:  # a CI job may have a read-only configuration
            self._warn(f"cannot record which cluster this context is for: {error.message}")

    async def _choose_manager(self, host: SshHost, skipped: Mapping[SshHost, SwarmError]) -> None:
        self._chosen[CONTROL] = host
        self._candidates.remove(host)
        self._candidates.insert(0, host)
        for other, error in skipped.items():
            self._warn(f"using {host} instead of {other}: {error.message}")
        for unused in self._logins.keys() - self._chosen.values():
            await self._log_out(unused)

    async def _request_node(self, request: str, response_type: type[T]) -> T:
        host = self._chosen[NODE]
        try:
            return await self._request(host, request, response_type)
        except SwarmError as error:
            raise self._combine({host: error}) from error

    async def _request(self, host: SshHost, request: str, response_type: type[T]) -> T:
        """Send a status request to a host. If an earlier login has been lost, log in once more."""
        if host in self._logins:
            try:
                return await self._logins[host].request(request, response_type)
            except SwarmError:
                await self._log_out(host)
        self._logins[host] = self._connect(host)
        try:
            return await self._logins[host].request(request, response_type)
        except SwarmError:
            await self._log_out(host)
            raise

    async def _log_out(self, host: SshHost) -> None:
        await run_to_completion(asyncio.to_thread(self._logins.pop(host).close))

    def _combine(self, failures: Mapping[SshHost, SwarmError]) -> SwarmError:
        """Combine the hosts' errors into one. Take its code from a host that accepted the login, if there is one."""
        main = failures[min(failures, key=lambda host: host not in self._logins)]
        lines = [f"{host}: {error.message}" for host, error in failures.items()]
        text = lines[0] if len(lines) == 1 else "\n  ".join((f"failures on {len(lines)} hosts:", *lines))
        is_unreached = main.code is Code.UNAVAILABLE and not (self._logins or self._chosen)
        if is_unreached and (name := self.context.name) in self._store.names():
            text += f"\nIf an address has changed, run `swarmpy context update {name} ssh://USER@ADDRESS`."
        return SwarmError(
            main.code,
            f'context "{self.context.name}": {text}',
            retryable=any(error.retryable for error in failures.values()),
            reason=main.reason,
        )


class RemoteSockets:
    """Local stand-ins for a remote node's two sockets, for the lifetime of one client. Needs a running event loop."""

    def __init__(self, connection: ContextConnection, *, close_connection: bool) -> None:
        self._connection = connection
        self._close_connection = close_connection
        self._lock = asyncio.Lock()
        self._directory = make_socket_directory()
        self.sockets = Sockets(control=self._directory / CONTROL, node=self._directory / NODE)
        self._listeners: list[socket.socket] = []
        self._sessions: dict[str, subprocess.Popen[bytes] | None] = {}
        for name in (CONTROL, NODE):
            listener = socket.create_server(str(self._directory / name), family=socket.AF_UNIX)
            listener.setblocking(False)
            self._listeners.append(listener)
            asyncio.get_running_loop().add_reader(listener, self._accept, listener, name)

    @property
    def context(self) -> RemoteContext:
        return self._connection.context

    @property
    def manager_host(self) -> SshHost | None:
        return self._connection.manager_host

    @property
    def has_one_host(self) -> bool:
        return len(self._connection.context.hosts) == 1

    async def check_control(self) -> None:
        """Choose a manager. If the choice has changed, end the connection to the previous manager."""
        async with self._lock:
            before = self._connection.manager_host
            await self._connection.check_control()
            if self._connection.manager_host != before and (session := self._sessions.get(CONTROL)) is not None:
                session.terminate()

    async def check_node(self) -> None:
        """Raise unless the node can be reached. The check is skipped while connected."""
        session = self._sessions.get(NODE)
        if session is None or session.poll() is not None:
            async with self._lock:
                await self._connection.check_node()

    async def update_hosts(self) -> None:
        """Update the stored context's hosts: drop the hosts of removed nodes, and put workers last."""
        async with self._lock:
            await self._connection.update_hosts()

    async def machine(self) -> MachineStatus:
        """Return the details of the node's machine."""
        async with self._lock:
            return await self._connection.machine()

    async def find_lost_login(self) -> SwarmError | None:
        """Return the error if an SSH connection has dropped. gRPC cannot distinguish that from a node restart."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DIAGNOSIS_TIMEOUT_S), self._lock:
                return await self._connection.find_lost_login()
        return None

    async def close(self) -> None:
        while self._listeners:
            with self._listeners.pop() as listener:
                asyncio.get_running_loop().remove_reader(listener)
        shutil.rmtree(self._directory, ignore_errors=True)
        if self._close_connection:
            await run_to_completion(asyncio.to_thread(self._connection.close))

    def _accept(self, listener: socket.socket, name: str) -> None:
        try:
            connection, _ = listener.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return  # gRPC gave up in the meantime
        with connection:
            self._sessions[name] = self._connection.forward(connection, name)
