"""API operations on the cluster: settings and join tokens."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.errors import InvalidSpecError, not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.acme_dns import check_dns_setting, verify_dns_setting
from swarmpy.manager.api.routes import check_proxy_protocol
from swarmpy.manager.ca.join_tokens import add_join_token
from swarmpy.manager.certificates.dns_provider import DnsRunner, run_in_child
from swarmpy.manager.policy.drill import end_drill, isolated_stacks, set_isolation
from swarmpy.manager.policy.halt import accept_older_state, unaccepted_states, uncompared_nodes
from swarmpy.manager.policy.update_policy import with_cluster_defaults
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CLUSTERS, SECRETS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.manager.volumes.newer_copies import check_all_compared
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, JoinTokens, NextRoot, RootCA
from swarmpy.model.states import NodeRole
from swarmpy.model.validate import validate_cluster_spec
from swarmpy.security.tokens import new_token
from swarmpy.security.unlock_key import new_unlock_key
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

MAX_FORMER_KEYS: Final = 32


def replace_unlock_key(cluster: Cluster, unlock_key: str) -> Cluster:
    """Return the cluster with its unlock key replaced or cleared. The old key is kept for managers that are offline."""
    former = (*cluster.former_unlock_keys, *([cluster.unlock_key] if cluster.unlock_key else []))
    return msgspec.structs.replace(cluster, unlock_key=unlock_key, former_unlock_keys=former[-MAX_FORMER_KEYS:])


def _copy_defaults_to_services(tx: Transaction) -> bool:
    """Copy the cluster's `defaults` setting to as many services as fit in the transaction.

    Return whether every service now has the defaults.
    """
    for service in list(tx.all(SERVICES)):
        if (changed := with_cluster_defaults(tx, service)) is not service:
            if tx.is_full:
                return False
            tx.update(SERVICES, changed)
    return True


class ClusterSettingsApi:
    """Reads and updates the cluster's settings and join tokens."""

    def __init__(
        self, store: ApiStore, clock: Clock, random_bytes: RandomBytes, run_dns: DnsRunner = run_in_child
    ) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes
        self._run_dns = run_dns

    def get(self) -> Cluster:
        """Return the cluster without its secrets, and without the stacks that the caller may not see."""
        cluster = get_cluster(self._store.view())
        root, next_root = cluster.root_ca, cluster.root_ca.next
        if next_root is not None:
            next_root = NextRoot(cert_pem=next_root.cert_pem, digest=next_root.digest)
        public_root = RootCA(cert_pem=root.cert_pem, digest=root.digest, rotations=root.rotations, next=next_root)
        return msgspec.structs.replace(
            cluster,
            root_ca=public_root,
            join_tokens=JoinTokens(),
            data_key=b"",
            network_keys=(),
            unlock_key="",
            former_unlock_keys=(),
            isolated_stacks=tuple(name for name in cluster.isolated_stacks if current_caller().may(Role.VIEWER, name)),
        )

    def tokens(self) -> JoinTokens:
        return get_cluster(self._store.view()).join_tokens

    async def update(self, version: int, spec: ClusterSpec, request_id: str) -> Cluster:
        """Replace the settings. Raises OUT_OF_SEQUENCE if they changed since `version`.

        The data path port, the mesh, the defaults, `firewall` and `large_headers` are preserved if the client leaves
        them out.
        """
        problems = validate_cluster_spec(spec)
        if problems:
            raise InvalidSpecError(problems)
        await verify_dns_setting(self._store.view(), spec.edge.acme_dns, self._run_dns)
        now_s, fresh_key = self._clock.now(), new_unlock_key(self._random_bytes)

        def change(tx: Transaction) -> str:
            cluster = get_cluster(tx)
            check_dns_setting(tx, spec.edge.acme_dns)
            check_proxy_protocol(tx, spec.edge)
            secret = spec.edge.acme_eab_secret
            if secret not in ("", cluster.spec.edge.acme_eab_secret) and not tx.find(SECRETS, "name", secret):
                raise not_found(f"secret {secret} not found: create it with the CA's HMAC key first")
            port = cluster.spec.data_path_port
            if spec.data_path_port not in (0, port):
                raise precondition(
                    f"the data path port was set when the swarm was created ({port or 'the default'}): to use "
                    "another one, set it in node.toml on each node"
                )
            if spec.mesh not in (None, cluster.spec.mesh):
                raise precondition(
                    "an update of the settings cannot change the mesh: use `swarmpy swarm update --mesh`"
                )
            defaults = spec.defaults or cluster.spec.defaults
            kept = msgspec.structs.replace(spec, data_path_port=port, mesh=cluster.spec.mesh, defaults=defaults)
            if spec.firewall is None:
                kept = msgspec.structs.replace(kept, firewall=cluster.spec.firewall)
            if spec.edge.large_headers is None:
                edge = msgspec.structs.replace(spec.edge, large_headers=cluster.spec.edge.large_headers)
                kept = msgspec.structs.replace(kept, edge=edge)
            changed = msgspec.structs.replace(cluster, version=version, spec=kept, updated_at=now_s)
            if spec.autolock != bool(cluster.unlock_key):
                changed = replace_unlock_key(changed, fresh_key if spec.autolock else "")
            return tx.update(CLUSTERS, changed).id

        await self._store.update(change, request_id=request_id)
        while spec.defaults and not await self._store.update(_copy_defaults_to_services):
            pass
        return self.get()

    async def accept_older_state(self, request_id: str, *, force: bool) -> Cluster:
        """End a halt by giving up the newer state that nodes have seen; see `halt.accept_older_state`."""
        now_s = self._clock.now()

        def change(tx: Transaction) -> None:
            if not force and unaccepted_states(tx):
                check_all_compared(tx, uncompared_nodes(tx))
            accept_older_state(tx, now_s)

        await self._store.update(change, request_id=request_id)
        return self.get()

    async def end_drill(self, request_id: str) -> Cluster:
        await self._store.update(end_drill, request_id=request_id)
        return self.get()

    async def end_isolation(self, stack: str, request_id: str) -> Cluster:
        def change(tx: Transaction) -> None:
            if stack not in isolated_stacks(tx):
                raise not_found(f"stack {stack} is not isolated: see `swarmpy stack ls`")
            set_isolation(tx, stack, is_isolated=False)

        await self._store.update(change, request_id=request_id)
        return self.get()

    async def add_join_token(self, sha256: str, role: NodeRole, *, ttl_s: float, uses: int, request_id: str) -> None:
        """Store the hash of a join token that expires after `ttl_s` or admits `uses` nodes; 0 is no limit."""

        def change(tx: Transaction) -> None:
            cluster = get_cluster(tx)
            add_join_token(tx, cluster, sha256, role, ttl_s=ttl_s, uses=uses, now=self._clock.now())

        await self._store.update(change, request_id=request_id)

    async def rotate_token(self, role: NodeRole, request_id: str) -> JoinTokens:
        """Generate a new join token for a role, invalidating all of the role's earlier tokens, including limited-use
        ones.
        """
        field = "manager" if role is NodeRole.MANAGER else "worker"

        def change(tx: Transaction) -> str:
            cluster = get_cluster(tx)
            token = new_token(cluster.root_ca.digest, self._random_bytes)
            tokens = msgspec.structs.replace(cluster.join_tokens, **{field: token})
            return tx.update(CLUSTERS, msgspec.structs.replace(cluster, join_tokens=tokens)).id

        await self._store.update(change, request_id=request_id)
        return self.tokens()
