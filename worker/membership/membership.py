"""Membership changes, run one at a time: init, join, leave, unlock and recovery."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import msgspec
import structlog

from swarmpy.errors import Code, InvalidSpecError, SwarmError, locked, precondition
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.firewall import manager_rule
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.model.networking.mesh import OPT_OUT, MeshSpec
from swarmpy.model.states import Availability, NodeRole
from swarmpy.model.validate import validate_cluster_spec
from swarmpy.reasons import Reason
from swarmpy.security.identity import Identity, with_advertise_address
from swarmpy.util.addresses import CONTROL_PORT, Address, bootstrap_address, parse_address
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic
from swarmpy.util.ids import RandomBytes, new_id
from swarmpy.worker.firewall.rules import NodeUfwRules
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.addresses import (
    AddressOptions,
    check_data_path,
    control_addresses,
    require_manager_at,
    with_addresses,
)
from swarmpy.worker.membership.certificate_process import CertificateRequestSubprocess
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.manager_process import ManagerProcess
from swarmpy.worker.membership.member import ClusterComponents, connect_data_plane
from swarmpy.worker.membership.new_cluster import create_cluster_state, restored_identity
from swarmpy.worker.membership.recovery import ClusterRecovery
from swarmpy.worker.membership.role_reconciler import ManagerRoleReconciler
from swarmpy.worker.network.mesh.controller import MeshController
from swarmpy.worker.network.mesh.support import mesh_excluded_reason, mesh_unsupported_reason, with_checked_mesh
from swarmpy.worker.runtime import node_key
from swarmpy.worker.session.edge import erase_routes
from swarmpy.worker.session.role import ManagerRejoinWatcher

log = structlog.get_logger()

MakeMember = Callable[
    [
        Identity,
        Callable[[Identity], None],
        Callable[[Identity, Identity], Awaitable[None]],
        ManagerRejoinWatcher,
        IdentityStore,
    ],
    ClusterComponents,
]


class Membership:
    """This node's cluster membership. `member` is set and running while the node is in a cluster."""

    def __init__(
        self,
        node_env: NodeEnvironment,
        clock: Clock,
        random_bytes: RandomBytes,
        make_member: MakeMember,
        mesh: MeshController,
        certificates: CertificateRequestSubprocess | None = None,
    ) -> None:
        """
        Args:
            make_member: creates a `ClusterComponents`; see its constructor for the parameters.
            certificates: makes certificate requests; by default through this node's task host.
        """
        self._node_env = node_env
        self._clock = clock
        self._random_bytes = random_bytes
        self._make_member = make_member
        self._mesh = mesh
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()
        self._keys = IdentityStore(node_env.state_dir, clock)
        self._identity = self._keys.load(node_env.addr)
        self._certificates = certificates or CertificateRequestSubprocess(node_env)
        self._manager = ManagerProcess(node_env, clock)
        self._ufw = NodeUfwRules.of_node(node_env, node_key(node_env.state_dir))
        self._recovery = ClusterRecovery(node_env, self._manager, clock, random_bytes)
        self.member: ClusterComponents | None = None
        self._notify_mesh()

    @property
    def identity(self) -> Identity | None:
        return self._identity

    async def restore_key(self) -> None:
        """Unlock a locked identity if the node was already unlocked since swarmpyd started."""
        if self._identity is not None and self._identity.is_locked:
            self._identity = await self._keys.unlock_from_supervisor(self._identity)

    async def run(self) -> None:
        """Run a `ClusterComponents` whenever this node is in a cluster, until cancelled."""
        while True:
            self._changed.clear()
            if self._identity is None:
                await erase_routes(self._node_env)
                await self._changed.wait()
                continue
            await self._run_member(self._identity)

    async def _run_member(self, identity: Identity) -> None:
        """Run a `ClusterComponents` for this identity until the membership changes."""
        reconciler = ManagerRoleReconciler(self._manager, self._role, self._clock, self._lock, self._is_clone)
        role_watch = ManagerRejoinWatcher(self._clock, self._manager.member_id, reconciler.request_rejoin)

        async def renewed(before: Identity, after: Identity) -> None:
            if before.role is not after.role:
                log.info("promoted" if after.role is NodeRole.MANAGER else "demoted")
                reconciler.trigger()

        def save(changed: Identity) -> None:
            if bool(changed.clone_id) != self._is_clone():
                reconciler.trigger()
            self._save_identity(changed)

        self.member = self._make_member(identity, save, renewed, role_watch, self._keys)
        try:
            async with asyncio.TaskGroup() as group:
                running = [group.create_task(component.run()) for component in (self.member, reconciler, self._keys)]
                await self._changed.wait()
                for task in running:
                    task.cancel()
        finally:
            self.member = None

    async def init(
        self, spec: ClusterSpec, availability: Availability, addresses: AddressOptions, *, use_mesh: bool | None = None
    ) -> tuple[Identity, str]:
        """Create a cluster with this node as its manager. Return the identity and the worker join token.

        Args:
            use_mesh: see `InitRequest`.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is in a cluster or the manager refuses to run; UNAVAILABLE if
                the manager does not serve in time. The change is rolled back unless the manager is still starting.
        """
        if use_mesh and spec.mesh is None and not mesh_excluded_reason(self._node_env.public_addr):
            spec = msgspec.structs.replace(spec, mesh=MeshSpec())
        problems = validate_cluster_spec(spec)
        if problems:
            raise InvalidSpecError(problems)
        async with self._lock:
            self._require_no_cluster()
            check_data_path(addresses, self._node_env)
            advertise, listen = control_addresses(addresses, self._node_env)
            spec = with_checked_mesh(spec, self._node_env)
            initial = create_cluster_state(
                clock=self._clock,
                random_bytes=self._random_bytes,
                spec=spec,
                availability=availability,
                hostname=self._node_env.hostname,
                advertise_addr=str(advertise),
                listen_addr=str(listen),
                node_addr=self._node_env.addr,
                feature_level=self._node_env.feature_level,
                declines_mesh=use_mesh is False,
            )
            directory = self._node_env.state_dir / "manager"
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._keys.set_unlock_key(initial.seed.cluster.unlock_key)
            write_atomic(directory / SEED_FILE, self._keys.seal(SEED_FILE, msgspec.msgpack.encode(initial.seed)))
            self._keys.save(initial.identity)
            await run_to_completion(self._activate(initial.identity, is_first=True))
            if spec.mesh is not None:
                await self._enter_mesh(remedy=OPT_OUT)
            return initial.identity, initial.seed.cluster.join_tokens.worker

    async def join(
        self,
        remote: str,
        token: str,
        addresses: AddressOptions,
        *,
        join_addr: str,
        availability: Availability,
        request_id: str,
    ) -> Identity:
        """Join the cluster of the manager at `remote` in the token's role, and return the new identity.

        Raises:
            SwarmError: as for `join.request_join`; FAILED_PRECONDITION if the node is already in a cluster or its
                manager refuses to run; UNAVAILABLE if its manager joined but does not serve in time.
        """
        async with self._lock:
            self._require_no_cluster()
            manager = parse_address(remote, "the manager's address")
            join_address = parse_address(join_addr, "the join address", CONTROL_PORT + 1) if join_addr else None
            # Validate local settings before the cluster admits the node.
            check_data_path(addresses, self._node_env)
            advertise, listen = control_addresses(addresses, self._node_env)
            # An interrupted `init` may have left a seed file, from which the manager would create a new cluster.
            (self._manager.directory / SEED_FILE).unlink(missing_ok=True)
            with _naming_address(join_address or manager):
                joined = await self._certificates.join(
                    join_address or bootstrap_address(manager),
                    token,
                    hostname=self._node_env.hostname,
                    availability=availability,
                    request_id=request_id,
                    mesh_problem=mesh_unsupported_reason(self._node_env.public_addr),
                )
            identity = Identity(
                cluster_id=joined.cluster_id,
                node_id=joined.node_id,
                role=joined.role,
                key_pem=joined.key_pem,
                cert_pem=joined.cert_pem,
                root_pem=joined.root_pem,
                managers=(str(manager),),
                advertise_addr=str(advertise),
                listen_addr=str(listen),
                node_addr=self._node_env.addr,
                valid_from=joined.valid_from,
                issued_at=joined.issued_at,
                expires_at=joined.expires_at,
                issuer=joined.issuer,
            )
            if joined.manages_firewall and joined.role is NodeRole.MANAGER:
                # Open the manager's port now, because a new manager serves only once the leader can reach it.
                await self._ufw.open_early(manager_rule(listen.port))
            self._keys.save(identity)
            # Finish even if cancelled: the manager may become a voter at any moment, and its vote must not be lost.
            await run_to_completion(self._activate(identity))
            if joined.is_mesh_required:
                await self._enter_mesh()
            return identity

    async def _enter_mesh(self, remedy: str = "") -> None:
        """Wait until this newly joined node can use the mesh. If it cannot, leave the cluster again and raise."""
        try:
            await self._mesh.wait_until_ready()
        except SwarmError as error:
            await self._leave(force=True, is_join_aborted=True)
            raise precondition(
                f"this node cannot join the mesh, so it stays outside the swarm: {error.message}{remedy}"
            ) from error

    async def _activate(self, identity: Identity, *, is_first: bool = False) -> None:
        """Switch to a new identity, and start the manager process if the identity has the manager role.

        Roll back if the manager refuses to run.

        Args:
            is_first: this is the cluster's only node, so also roll back if the manager dies.
        """
        try:
            if identity.role is NodeRole.MANAGER:
                await self._keys.send_key()  # the manager needs the node key to start
                await self._manager.start("" if is_first else identity.advertise_addr)
        except SwarmError as error:
            if error.code is Code.UNAVAILABLE and not (is_first and await self._manager.has_died()):
                # The node stays a member. Its manager process starts serving later, once the machine is less busy or
                # the other managers can be reached.
                self._set_identity(identity)
                raise
            await self._roll_back()
            raise
        self._set_identity(identity)

    async def unlock(self, unlock_key: str) -> None:
        """Decrypt the keys of this node's manager and wait for it to respond.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is not in a cluster or not locked; see also
                `IdentityStore.unlock`.
        """
        async with self._lock:
            if self._identity is None:
                raise precondition("This node is not part of a swarm", Reason.NOT_IN_SWARM)
            if not self._identity.is_locked:
                raise precondition("swarm is not locked")
            self._set_identity(await self._keys.unlock(self._identity, unlock_key))
        await self._manager.wait_until_responsive()

    async def reconnect(self, manager: str, advertise: str) -> None:
        """Store a manager's new address, this node's new advertise address, or both, and reconnect.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is not in a cluster, or none of its managers is at that address.
        """
        async with self._lock:
            if self._identity is None:
                raise precondition("This node is not part of a swarm", Reason.NOT_IN_SWARM)
            if self._identity.is_locked:
                raise locked()
            if manager:
                manager = str(parse_address(manager, "the manager's address"))
                await require_manager_at(self._identity, manager)
            identity = self._identity  # read after the wait, since a certificate renewal may have replaced the identity
            if advertise:
                port = parse_address(identity.advertise_addr or self._node_env.addr, "this node's address").port
                address = parse_address(advertise, "the advertised address", port)
                identity = with_advertise_address(identity, str(address))
            if manager and manager != identity.advertise_addr:
                managers = tuple(dict.fromkeys((manager, *identity.managers)))
                identity = msgspec.structs.replace(identity, managers=managers, contact_addr=manager)
            if identity == self._identity:
                return
            self._update_addresses(identity)
            self._changed.set()
            if identity.role is NodeRole.MANAGER and not identity.clone_id:
                await self._manager.restart()

    async def leave(self, *, force: bool) -> None:
        """Leave the cluster: stop all service tasks, then erase the identity and the endpoints.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is not in a cluster, is a manager and `force` is not set, is
                needed for quorum, or has a task that does not stop. Its membership is then unchanged.
        """
        async with self._lock:
            await self._leave(force=force, is_join_aborted=False)

    async def _leave(self, *, force: bool, is_join_aborted: bool) -> None:
        identity = self._identity
        if identity is None:
            raise precondition("This node is not part of a swarm", Reason.NOT_IN_SWARM)
        if identity.is_locked and not force:
            raise locked()
        # A clone must not leave the Raft group, since that would remove the original.
        if identity.role is NodeRole.MANAGER and not identity.is_locked and not identity.clone_id:
            await self._leave_raft_group(identity, force=force)
        if self.member is not None:
            try:
                await self.member.departure.remove_all_tasks()
            except TimeoutError as error:
                raise precondition("a task did not stop within a minute: check `swarmpy info`") from error
        await run_to_completion(self._erase_membership(identity, is_join_aborted=is_join_aborted))

    async def _erase_membership(self, identity: Identity, *, is_join_aborted: bool) -> None:
        """Erase the node's cluster state, after all tasks are gone."""
        try:
            if self.member is not None:
                await self.member.departure.announce_leave(is_join_aborted=is_join_aborted)
            await self._ufw.remove(frozenset() if self.member is None else await self.member.firewall.stop())
            if identity.role is NodeRole.MANAGER:
                await self._manager.erase()
            await self._keys.erase()
            self._identity = None
        finally:
            self._changed.set()  # if the manager did not stop, this restarts the `ClusterComponents`
        await self._clear_endpoints()
        await self._mesh.leave()

    async def _leave_raft_group(self, identity: Identity, *, force: bool) -> None:
        """Remove this manager from the Raft group, if there are other managers.

        A manager may only leave with `force`, so this raises FAILED_PRECONDITION without it.
        """
        others = [address for address in identity.managers if address != identity.advertise_addr]
        if not others:
            if not force:
                raise precondition(
                    "this node is the last manager: leaving erases the whole state of the swarm; "
                    "use `swarmpy swarm leave --force` to do so"
                )
            return
        if not force:
            raise precondition(
                "this node is a manager: demote it first with `swarmpy node demote self`, "
                "or use `swarmpy swarm leave --force`"
            )
        try:
            await self._manager.leave_raft_group(identity, lambda: new_id(self._random_bytes))
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:
                raise  # the other managers would lose quorum
            log.warning("raft_leave_failed", reason=error.message)

    async def force_new_cluster(self, addresses: AddressOptions) -> tuple[Identity, tuple[str, ...]]:
        """Make this node the only manager. Return its identity, and messages for the user about what state survived.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is not a manager, the cluster has a leader, or the state cannot
                be read. Nothing is changed then.
        """
        async with self._lock:
            before = self._identity
            if before is None:
                raise precondition(
                    "This node is not part of a swarm: run `swarmpy swarm init` without --force-new-cluster to "
                    "create one",
                    Reason.NOT_IN_SWARM,
                )
            if before.role is not NodeRole.MANAGER:
                raise precondition("this node is a worker and has no copy of the swarm's state: run this on a manager")
            if before.is_locked:
                raise locked()
            warning = await self._recovery.check_no_leader()
            identity = msgspec.structs.replace(with_addresses(before, addresses, self._node_env), clone_id="")
            try:
                self._update_addresses(identity)
                kept = await self._recovery.force(is_stopped=bool(before.clone_id))
            except BaseException:
                self._update_addresses(before)
                await (self._manager.stop() if before.clone_id else self._manager.restart())
                raise
            return identity, ((warning,) if warning else ()) + kept

    async def restore(
        self, chunks: AsyncIterator[bytes], addresses: AddressOptions, *, is_drill: bool = False
    ) -> tuple[Identity, tuple[str, ...]]:
        """Restore a cluster from a snapshot, with this node as its only manager.

        Return the node's identity, and messages on what was and was not kept.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is in a cluster or the file is unusable; CORRUPT;
                RESOURCE_EXHAUSTED. Nothing is changed then.
        """
        async with self._lock:
            self._require_no_cluster()
            advertise, listen = control_addresses(addresses, self._node_env)
            try:
                header = await self._recovery.receive(chunks)
                identity = restored_identity(
                    header.cluster,
                    clock=self._clock,
                    random_bytes=self._random_bytes,
                    advertise_addr=str(advertise),
                    listen_addr=str(listen),
                    node_addr=self._node_env.addr,
                )
                self._keys.set_unlock_key(header.cluster.unlock_key)
                self._keys.save(identity)
                await self._keys.send_key()
                kept = await self._recovery.restore(is_drill=is_drill)
            except BaseException:
                await self._roll_back()
                raise
            self._set_identity(identity)
            return identity, kept

    def _update_addresses(self, identity: Identity) -> None:
        self._identity = identity
        self._notify_mesh()
        self._keys.save(identity)
        if self.member is not None:
            self.member.credentials.identity = identity

    async def _roll_back(self) -> None:
        """Roll back the files written by a failed init, join or restore."""
        await self._ufw.remove()
        await self._manager.erase()
        await self._keys.erase()

    def _require_no_cluster(self) -> None:
        if self._identity is not None:
            raise precondition(
                "This node is already part of a swarm: use `swarmpy swarm leave` to leave it before joining another",
                Reason.ALREADY_IN_SWARM,
            )

    def _set_identity(self, identity: Identity) -> None:
        self._identity = identity
        self._notify_mesh()
        self._changed.set()

    def _notify_mesh(self) -> None:
        if self._identity is None:
            self._mesh.set_node("")
        else:
            advertised = self._identity.advertise_addr
            self._mesh.set_node(self._identity.node_id, advertised and parse_address(advertised, "the node").host)

    @property
    def next_data_addr(self) -> str:
        """The new data address with which the worker is about to be restarted; empty if the address is not changing."""
        return self._mesh.next_data_addr

    def _save_identity(self, identity: Identity) -> None:
        if self._identity is None or self._identity.node_id != identity.node_id:
            return  # a late update from a previous membership
        before, self._identity = self._identity, identity
        if identity.clone_id == before.clone_id:
            self._keys.update(identity)
        else:
            self._keys.save(identity)

    def _is_clone(self) -> bool:
        return self._identity is not None and bool(self._identity.clone_id)

    def _role(self) -> NodeRole:
        return self._identity.role if self._identity is not None else NodeRole.WORKER

    async def _clear_endpoints(self) -> None:
        try:
            client = await connect_data_plane(self._node_env, "", "")
        except SwarmError as error:
            log.warning("endpoints_clear_failed", reason=error.message)
        else:
            await client.close()


@contextlib.contextmanager
def _naming_address(typed: Address) -> Iterator[None]:
    """Start an error about an unreachable manager with the address that the user gave. Joining uses the next port."""
    try:
        yield
    except SwarmError as error:
        if error.code is not Code.UNAVAILABLE or error.retryable:
            raise
        raise SwarmError(error.code, f"cannot join {typed}: {error.message}", retryable=False) from error
