"""The identity of a cluster member, kept in line with the role, root CA and unlock key that the leader assigns."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence

import grpc.aio
import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import NodeSecurity
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import blocking_manager_channel, manager_channel
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.renewal import NodeCertificateRenewer
from swarmpy.worker.session.local_node import DesiredRootCaDigests
from swarmpy.worker.session.role import AssignedRole, ManagerRejoinWatcher

log = structlog.get_logger()


class NodeCredentials:
    """Holds the node's current identity, renews its certificate, and dials managers with it.

    If the identity or a new unlock key cannot be stored, the node keeps working, and renews the identity until the
    writes succeed.

    Args:
        renew: requests a new certificate from a manager.
        on_identity: persists the identity after a certificate renewal or a change in the manager list.
        on_renewed: called after `on_identity` for a renewal, with the old and the new identity.
        report_security: sends the state of the certificate and the keys to the leader.
        role_watch: receives role updates from the leader.
        keys: encrypts the manager's keys on disk (autolock).
    """

    def __init__(
        self,
        identity: Identity,
        *,
        clock: Clock,
        rng: random.Random,
        renew: Callable[[Identity], Awaitable[Identity]],
        on_identity: Callable[[Identity], None],
        on_renewed: Callable[[Identity, Identity], Awaitable[None]],
        report_security: Callable[[NodeSecurity], None],
        role_watch: ManagerRejoinWatcher,
        keys: IdentityStore,
    ) -> None:
        self.identity = identity
        self._on_identity, self._on_renewed, self._report_security = on_identity, on_renewed, report_security
        self._role_watch, self._keys = role_watch, keys
        self._role = identity.role
        self._last_renewed = identity  # the latest identity whose renewal was completed
        self._is_unsaved = False
        self._desired_security: DesiredRootCaDigests | None = None
        self._renewal = NodeCertificateRenewer(
            clock, rng, lambda: self.identity, renew, self._save_renewed, self._is_certificate_overdue
        )

    async def run(self) -> None:
        """Renew the certificate whenever it is due, until cancelled."""
        await self._renewal.run()

    def dial(self, address: str, ping_s: float) -> grpc.aio.Channel:
        """Return a channel to the manager at `address`, using the current certificate."""
        return manager_channel(self.identity, address, ping_s)

    def dial_outdated(self, address: str) -> grpc.aio.Channel | None:
        """Return a channel that accepts a manager with the root CA from before the last rotation, if there was one."""
        if not (root_pem := self.identity.former_root_pem):
            return None
        return manager_channel(msgspec.structs.replace(self.identity, root_pem=root_pem), address)

    def dial_blocking(self, address: str) -> grpc.Channel:
        return blocking_manager_channel(self.identity, address)

    def manager_addr(self) -> str:
        """Return `host:port` of the manager on this node; empty if the node's assigned role is worker."""
        return self.identity.advertise_addr if self._role is NodeRole.MANAGER else ""

    def save_managers(self, managers: Sequence[str]) -> None:
        self._save(msgspec.structs.replace(self.identity, managers=tuple(managers), contact_addr=""))

    def save_clone_id(self, clone_id: str) -> None:
        """Record that this machine is refused as a clone or, with an empty id, that it is no longer refused."""
        if clone_id != self.identity.clone_id:
            self._save(msgspec.structs.replace(self.identity, clone_id=clone_id))

    def on_role(self, assigned: AssignedRole) -> None:
        """Handle the role that the leader has assigned to this node.

        The certificate is renewed if it has another role. The Raft membership of the node's manager is checked too.
        """
        self._role = assigned.role
        self._role_watch.update(assigned)
        self._renewal.trigger()

    def on_security(self, desired: DesiredRootCaDigests) -> None:
        """Handle a security update: apply the unlock key, and renew the certificate if required."""
        self._desired_security = desired
        try:
            self._apply_security()
        except SwarmError as error:  # raising it would end the session, and the node's tasks would be moved
            log.warning("unlock_key_save_failed", reason=error.message)
        if not desired.is_met_by(self.identity):
            self._renewal.trigger(desired.within_s)

    def _is_certificate_overdue(self) -> bool:
        has_current_root = self._desired_security is None or self._desired_security.is_met_by(self.identity)
        needs_write = self._is_unsaved or self._keys.has_failed_update
        return needs_write or self._last_renewed.role is not self._role or not has_current_root

    def _apply_security(self) -> None:
        """Apply the cluster's autolock setting to the keys on disk, and report the node's security state."""
        if self._desired_security is None or self._is_unsaved:
            return
        is_manager = self.identity.role is NodeRole.MANAGER
        with self._renew_on_failure():
            is_node_key_new = self._keys.set_unlock_key(self._desired_security.unlock_key if is_manager else "")
        if is_node_key_new:
            self._save(self.identity)
        current = self.identity
        self._report_security(
            NodeSecurity(
                issuer=current.issuer or current.trusted_root_digest,
                trusted=current.trusted_root_digest,
                expires_at=current.expires_at,
                unlock_key=self._keys.unlock_key,
            )
        )

    async def _save_renewed(self, identity: Identity) -> None:
        self._is_unsaved = True  # the leader may drop the old root once it hears of the new certificate
        self._save(msgspec.structs.replace(identity, clone_id=self.identity.clone_id))  # it may have changed meanwhile
        await self._keys.wait_until_updated()
        self._is_unsaved = False
        self._apply_security()
        before, self._last_renewed = self._last_renewed, identity
        await self._on_renewed(before, identity)

    def _save(self, identity: Identity) -> None:
        self.identity = identity
        with self._renew_on_failure():
            self._on_identity(identity)

    @contextlib.contextmanager
    def _renew_on_failure(self) -> Iterator[None]:
        """Schedule a renewal if a write fails. A renewal stores both the identity and the unlock key."""
        try:
            yield
        except SwarmError:
            self._is_unsaved = True
            self._renewal.trigger()
            raise
