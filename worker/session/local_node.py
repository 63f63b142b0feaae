"""The interface between a session and its node: what the node reports in its hello, and the updates that it receives.

Messages about tasks are not here: the session dispatches those directly.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from swarmpy.api.v1.dispatcher_pb2 import TunnelRequest
from swarmpy.api.v1.edge_pb2 import EdgeUpdate
from swarmpy.model.cluster.firewall import FirewallSettings
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.security.identity import Identity
from swarmpy.worker.dataplane.dns_client import NameServer
from swarmpy.worker.session.role import AssignedRole


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionHelloInfo:
    """The node details for a session's hello message.

    Attributes:
        describe: returns the node description; the session reuses the result when it fails over to another manager.
        node_id: this node's ID in the cluster.
        manager_addr: returns `host:port` of this node's manager, or an empty string if it runs none.
        feature_level: the store feature level that this manager supports.
        clone_id: returns the id under which this machine was refused as a clone, or an empty string.
        state_mark: returns the latest mark that a leader has sent.
    """

    describe: Callable[[], Awaitable[NodeDescription]]
    addr: str
    data_addr: str
    boot_id: str
    node_id: str = ""
    manager_addr: Callable[[], str] = lambda: ""
    feature_level: int = 0
    clone_id: Callable[[], str] = lambda: ""
    state_mark: Callable[[], bytes] = bytes


@dataclass(frozen=True)
class DesiredRootCaDigests:
    """Digests of the root CA that must issue the node's certificate, and of the root CA that it must trust.

    A node whose CAs differ renews its certificate at a random time within `within_s` seconds. `unlock_key` encrypts a
    manager's data on disk, and is empty if autolock is off.
    """

    issuer: str
    trusted: str
    within_s: float = 0.0
    unlock_key: str = ""

    def is_met_by(self, identity: Identity) -> bool:
        """Return whether the identity has the required issuer and trusted root."""
        trusted = identity.trusted_root_digest
        return (identity.issuer or trusted, trusted) == (self.issuer, self.trusted)


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionCallbacks:
    """The callbacks that a `Session` invokes for node-level updates.

    Attributes:
        opened: a session was opened, possibly with another manager that has older state.
        managers: the list of manager addresses (`host:port`) changed and should be persisted.
        role: the node's role according to the leader.
        network_keys: the keys of encrypted networks; sent when the node joins such a network, and on changes.
        data_path_port: the port for tunnels between nodes, 0 for the default; sent before any task.
        security: the desired state of the node's certificate and keys; respond with `Session.report_security`.
        tunnel: a manager requests a tunnel; respond with `Session.report_tunnel`.
        name_server: returns the DNS server of a task, for the queries that a manager forwards; None if it has none.
        edge: the routes that this node serves have changed; respond with `Session.report_edge`.
        firewall: the settings for the host's firewall; never sent in a swarm that has not managed its firewalls.
        removed: the managers have confirmed that the node was removed from the cluster; may be called repeatedly.
        cloned: the managers have refused a session because another machine is connected as this node.
        clone_id: the managers have found that this machine is a clone. The id is to be stored, and sent in each hello.
        state_mark: the leader has sent state with this mark, which is to be stored too.
    """

    opened: Callable[[], None]
    managers: Callable[[Sequence[str]], None]
    role: Callable[[AssignedRole], None]
    network_keys: Callable[[KeyRing], None]
    data_path_port: Callable[[int], None]
    security: Callable[[DesiredRootCaDigests], None]
    tunnel: Callable[[TunnelRequest], None]
    name_server: Callable[[str], NameServer | None]
    edge: Callable[[EdgeUpdate], None]
    firewall: Callable[[FirewallSettings], None]
    removed: Callable[[], None]
    cloned: Callable[[], None]
    clone_id: Callable[[str], None]
    state_mark: Callable[[bytes], None]
