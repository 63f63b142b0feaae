"""API operations on the cluster's keys: the root CA certificate and the managers' unlock key."""

from __future__ import annotations

from functools import lru_cache

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.manager.api.cluster import replace_unlock_key
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CLUSTERS, NODES, TOKENS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.cluster.cluster import Cluster, NextRoot, RootCA
from swarmpy.model.cluster.rotation import issuing_digest, managers_locked_by, nodes_not_trusting_root
from swarmpy.model.validate import validate_cluster_spec
from swarmpy.security.external_root import validate_external_root
from swarmpy.security.tokens import root_digest
from swarmpy.security.unlock_key import new_unlock_key, unlock_key_id
from swarmpy.security.x509 import RootCaKeyPair, cross_sign, new_root, subject_and_public_key
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

MAX_NAMES_SHOWN = 5


class ClusterKeysApi:
    """Reads and rotates the root CA certificate and the unlock key."""

    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes

    def roots(self) -> list[pb.RootCertificate]:
        """Return the trusted root certificate, followed by the next one if a rotation is in progress."""
        root_ca = get_cluster(self._store.view()).root_ca
        return [_root_to_proto(root.digest, root.cert_pem) for root in (root_ca, root_ca.next) if root is not None]

    async def rotate_root(
        self,
        cert_pem: str,
        key_pem: str,
        node_cert_expiry_s: float,
        request_id: str,
        *,
        number: int = 0,
        disconnect_users: bool = False,
    ) -> str:
        """Start a root certificate rotation; return the digest of the root that issues certificates from now on.

        Nodes renew their certificates automatically. Passing the current root cancels a rotation in progress.

        Args:
            cert_pem, key_pem: a user-supplied root; if empty, a new one is generated.
            node_cert_expiry_s: the lifetime of future node certificates; 0 keeps the current setting.
            number: the new value of the rotation counter; with 0, it is incremented only for a generated root.
            disconnect_users: confirms that users' credentials, which name the current root, may stop working.

        Raises:
            SwarmError: INVALID_ARGUMENT, the root is unusable; FAILED_PRECONDITION, a node missed the last rotation, or
                users would be disconnected without that confirmation.
        """
        before, now_s = get_cluster(self._store.view()), self._clock.now()
        lifetime_s = node_cert_expiry_s or before.spec.node_cert_expiry_s
        spec = msgspec.structs.replace(before.spec, node_cert_expiry_s=lifetime_s)
        if problems := validate_cluster_spec(spec):
            raise InvalidSpecError(problems)
        is_given = bool(cert_pem or key_pem)
        if is_given:
            root = validate_external_root(cert_pem, key_pem, now_s=now_s, lifetime_s=lifetime_s)
        else:
            root = new_root(before.id, now_s=now_s, label=new_id(self._random_bytes))
        next_root = _build_next_root(before.root_ca, root)

        def change(tx: Transaction) -> str:
            cluster = get_cluster(tx)
            if cluster.root_ca.digest != before.root_ca.digest:
                raise SwarmError(Code.UNAVAILABLE, "the root certificate is being rotated right now: try again")
            _check_all_nodes_trust_root(tx, cluster, now_s)
            if next_root is not None and not disconnect_users:
                _check_no_users(tx, cluster, now_s)
            rotations = number or cluster.root_ca.rotations + (not is_given)
            root_ca = msgspec.structs.replace(cluster.root_ca, next=next_root, rotations=rotations)
            spec = msgspec.structs.replace(cluster.spec, node_cert_expiry_s=lifetime_s)
            tx.update(CLUSTERS, msgspec.structs.replace(cluster, root_ca=root_ca, spec=spec, updated_at=now_s))
            return issuing_digest(root_ca)

        return await self._store.update(change, request_id=request_id)

    def unlock_key(self) -> pb.GetUnlockKeyResponse:
        """Return the unlock key, and any former keys together with the managers that still need them."""
        view = self._store.view()
        cluster, nodes = get_cluster(view), view.all(NODES)
        response = pb.GetUnlockKeyResponse(unlock_key=cluster.unlock_key)
        for key in cluster.former_unlock_keys:
            if names := [node.name for node in managers_locked_by(unlock_key_id(key), nodes)]:
                response.former.add(unlock_key=key, nodes=names)
        return response

    async def rotate_unlock_key(self, request_id: str) -> pb.GetUnlockKeyResponse:
        """Replace the unlock key. Raises FAILED_PRECONDITION if autolock is off."""
        fresh = new_unlock_key(self._random_bytes)

        def change(tx: Transaction) -> str:
            cluster = get_cluster(tx)
            if not cluster.unlock_key:
                raise precondition("cannot rotate because autolock is not turned on")
            return tx.update(CLUSTERS, replace_unlock_key(cluster, fresh)).id

        await self._store.update(change, request_id=request_id)
        return self.unlock_key()


def _build_next_root(current: RootCA, root: RootCaKeyPair) -> NextRoot | None:
    """Return the new root CA, cross-signed by the current one; None if `root` is already the current one."""
    digest, (subject, _) = root_digest(root.cert_pem), subject_and_public_key(root.cert_pem)
    if digest == current.digest:
        return None
    if subject == subject_and_public_key(current.cert_pem.encode())[0]:
        raise invalid(
            "the CA certificate has the same subject as the current root certificate, so nodes could not "
            "distinguish them: use a different subject"
        )
    cross_pem = cross_sign(RootCaKeyPair(current.cert_pem.encode(), current.key_pem.encode()), root.cert_pem)
    return NextRoot(
        cert_pem=root.cert_pem.decode(), key_pem=root.key_pem.decode(), digest=digest, cross_pem=cross_pem.decode()
    )


def _check_all_nodes_trust_root(view: StoreView, cluster: Cluster, now_s: float) -> None:
    """Raise FAILED_PRECONDITION if a node missed the last root CA rotation, since it would reject the next root CA."""
    behind = [node.name for node in nodes_not_trusting_root(cluster.root_ca, view.all(NODES), now_s)]
    if behind:
        named = ", ".join(behind[:MAX_NAMES_SHOWN]) + (
            f" and {len(behind) - MAX_NAMES_SHOWN} more" * (len(behind) > MAX_NAMES_SHOWN)
        )
        raise precondition(
            f"the root certificate was rotated recently, and {named} did not receive it yet: bring them back online, "
            "or remove them with `swarmpy node rm`"
        )


def _check_no_users(view: StoreView, cluster: Cluster, now_s: float) -> None:
    """Raise FAILED_PRECONDITION if clients of the user port may have pinned the current root."""
    count = sum(not token.is_expired(now_s) for token in view.all(TOKENS))
    if count or cluster.spec.access.port:
        raise precondition(
            f"a new root disconnects everyone who uses the user port, and their tokens and bundles ({count} now) must "
            "then be replaced on a manager: to confirm, run `swarmpy swarm ca --rotate --disconnect-users`"
        )


@lru_cache(maxsize=4)
def _root_to_proto(digest: str, cert_pem: str) -> pb.RootCertificate:
    subject, public_key = subject_and_public_key(cert_pem.encode())
    return pb.RootCertificate(digest=digest, cert_pem=cert_pem, subject=subject, public_key=public_key)
