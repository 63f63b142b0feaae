"""Results of API calls that both the client and the conversion to Docker's JSON use."""

from __future__ import annotations

from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.node_info import NodeInfo as NodeInfo
from swarmpy.model.networking.network import Network
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class RootCertificate(Model, frozen=True):
    """A root certificate in PEM, with the digest used in join tokens, and its subject and public key in DER."""

    digest: str
    cert_pem: str
    subject: bytes = b""
    public_key: bytes = b""


class ClusterInfo(Model, frozen=True):
    """The cluster and its leader's address. `roots` has the trusted root CA and, during a rotation, the next one."""

    cluster: Cluster
    leader_addr: str = ""
    roots: tuple[RootCertificate, ...] = ()


class ConsensusMember(Model, frozen=True):
    """A member of the Raft group. `state` is empty if the details, which only the leader knows, are unavailable."""

    member_id: int
    node_id: str = ""
    hostname: str = ""
    addr: str = ""
    voter: bool = False
    leader: bool = False
    active: bool = False
    state: str = ""
    match: int = 0
    lag: int = 0
    last_contact_s: float | None = None


class Change(Model, frozen=True):
    """An object after a change, or its last state if it was `removed`."""

    object: Cluster | Node | Service | Task | Config | Network | Secret
    removed: bool = False
