"""Authorization of network callers, which are identified by their certificate and must have a node row."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from swarmpy.errors import Code, SwarmError, node_removed
from swarmpy.manager.api.forwarding import CALLER_KEY
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.model.states import NodeRole
from swarmpy.rpc.policy import PACKAGE, Nodes, require_policy
from swarmpy.security.names import CertificateSubject, from_alternative_names

_SESSION: Final = f"{PACKAGE}Dispatcher/Session"


def peer_name(context: Any) -> CertificateSubject:
    """Return the node identity in the caller's certificate.

    Raises:
        SwarmError: UNAUTHENTICATED, the certificate names no node.
    """
    names = context.auth_context().get("x509_subject_alternative_name", ())
    found = from_alternative_names(names)
    if found is None:
        raise SwarmError(Code.UNAUTHENTICATED, "the caller's certificate does not identify a swarmpy node")
    return found


def caller_node_id(context: Any, local_node_id: str) -> str:
    """Return the id of the calling node, from its certificate or from the metadata set by a relaying manager.

    Only managers may relay, so that metadata is ignored if a worker sends it. Calls on the local socket default to
    `local_node_id`.
    """
    forwarded_for = dict(context.invocation_metadata()).get(CALLER_KEY)
    found = from_alternative_names(context.auth_context().get("x509_subject_alternative_name", ()))
    if forwarded_for is not None and (found is None or found.role is NodeRole.MANAGER):
        return str(forwarded_for)
    return found.node_id if found is not None else local_node_id


def caller_name(context: Any) -> CertificateSubject:
    """Return the peer certificate's identity. For a relayed call, its node id is that of the original caller."""
    peer = peer_name(context)
    return replace(peer, node_id=caller_node_id(context, peer.node_id))


def is_relayed(context: Any) -> bool:
    """Return whether a manager makes a call on a node's behalf."""
    return CALLER_KEY in dict(context.invocation_metadata()) and peer_name(context).role is NodeRole.MANAGER


class Authorizer:
    """Authorizes the nodes' calls on the network port, according to each method's policy.

    Args:
        is_leader: returns whether this manager is the leader. A follower may lag and not know every node yet.
        workers_read: whether workers may call the methods of `Nodes.READERS`.
    """

    def __init__(self, store: Store, cluster_id: str, is_leader: Callable[[], bool], *, workers_read: bool) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._is_leader = is_leader
        self._workers_read = workers_read

    def authorize(self, method: str, context: Any) -> None:
        """Raise PERMISSION_DENIED or UNAUTHENTICATED unless the caller may call `/package.Service/Method`."""
        name = peer_name(context)
        if name.cluster_id != self._cluster_id:
            raise SwarmError(Code.PERMISSION_DENIED, "the caller belongs to another cluster")
        allowed = require_policy(method).nodes
        if allowed is Nodes.NONE:
            raise SwarmError(Code.PERMISSION_DENIED, "nodes may not make this call: run it on a manager")
        if allowed is Nodes.RAFT_PEERS:
            if name.role is not NodeRole.MANAGER:
                raise SwarmError(Code.PERMISSION_DENIED, "only managers may make this call")
            return
        node = self._store.view().get(NODES, name.node_id)
        if node is None and not self._is_leader():
            raise SwarmError(Code.UNAVAILABLE, "this manager does not know this node yet: try the leader")
        if node is None:
            if method == _SESSION and CALLER_KEY not in dict(context.invocation_metadata()):
                return  # it may have joined after the state that was restored; the dispatcher gives it no session
            raise node_removed()
        if allowed is not Nodes.ALL and not (name.role is node.role is NodeRole.MANAGER):
            if allowed is Nodes.READERS and name.role is NodeRole.WORKER:
                if self._workers_read:
                    return
                raise SwarmError(
                    Code.PERMISSION_DENIED,
                    "workers are not allowed to read cluster state: set `cluster-reads = true` under [docker] in "
                    "each manager's node.toml, and restart those managers",
                )
            raise SwarmError(Code.PERMISSION_DENIED, "only managers may make this call: run it on a manager")
        if node.role is not name.role and is_relayed(context):  # a demoted manager still has its certificate
            raise SwarmError(Code.PERMISSION_DENIED, "only managers may relay a node's call: use another manager")
