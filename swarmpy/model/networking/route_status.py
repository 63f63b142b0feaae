"""The status of routes, their certificates and the nodes that serve them, as users see it."""

import enum

from swarmpy.model.base import Model
from swarmpy.model.networking.route import EdgeSpec, RouteSpec


class CertificateState(enum.StrEnum):
    """The state of a host's certificate.

    PENDING: there is none yet from the route's source, and no attempt has failed.
    FAILED: there is none, and the last attempt failed.
    RENEWAL_FAILED: the current certificate is still valid, but the last attempt to replace it failed.
    NOT_YET_VALID: the certificate starts in the future, so a clock is wrong or has been.
    """

    PENDING = "pending"
    FAILED = "failed"
    VALID = "valid"
    RENEWAL_FAILED = "renewal-failed"
    EXPIRED = "expired"
    NOT_YET_VALID = "not-yet-valid"


class CertificateStatus(Model, frozen=True):
    """The certificate of one host name. `state` holds a `CertificateState` value.

    Times are Unix times, or 0 if they do not apply. `problem` is the cause of the last failure, and `fix` its remedy.
    Renewals that users request are numbered, and `renewals_completed` is the number of the last successful one. If the
    host shares the certificate of a `wildcard`, the other fields describe the wildcard's certificate.
    """

    host: str
    state: str
    issuer: str = ""
    expires_at: float = 0.0
    renew_at: float = 0.0
    retry_at: float = 0.0
    problem: str = ""
    fix: str = ""
    renewals_completed: int = 0
    wildcard: str = ""


class RouteStatus(Model, frozen=True):
    """A route with its service. `certificates` is for its host, then its `redirect_from` names; empty without TLS.

    `ready_tasks` counts the tasks that answer its requests. Some of those tasks may run a version in which the route
    had another port; `former_ports` has that port for each such task. `firewall_problems` has the messages of the nodes
    whose firewall blocks task traffic and that run one of those tasks, by node name. `is_idle` is whether the service
    was scaled to zero until its next request, and `has_no_replicas` whether a user scaled it to zero. `auth_problem`
    is why its auth service cannot be asked.
    """

    service_id: str
    service_name: str
    spec: RouteSpec
    ready_tasks: int = 0
    certificates: tuple[CertificateStatus, ...] = ()
    former_ports: tuple[int, ...] = ()
    firewall_problems: dict[str, str] = {}
    is_idle: bool = False
    has_no_replicas: bool = False
    auth_problem: str = ""

    @property
    def troubled_redirects(self) -> tuple[CertificateStatus, ...]:
        """The certificates of `redirect_from` names that are not valid or have a problem."""
        return tuple(
            certificate
            for certificate in self.certificates[1:]
            if certificate.problem or certificate.state != CertificateState.VALID
        )


class EdgeNodeStatus(Model, frozen=True):
    """A node that is meant to serve routes. `is_current` is whether it has applied the latest routes.

    `addr` is the address for DNS records, and `other_addrs` also reach the node. `closed_ports` are the ports for
    routes that it could not open.
    """

    node_id: str
    name: str
    addr: str = ""
    is_connected: bool = False
    is_current: bool = False
    problems: tuple[str, ...] = ()
    other_addrs: tuple[str, ...] = ()
    closed_ports: tuple[int, ...] = ()


class RouteListing(Model, frozen=True):
    """All routes in order of host and path, the serving nodes in order of name, and the cluster's settings.

    `wildcards` has the certificates of the wildcard names in `settings`. `leader_time` is the leader's Unix time when
    it determined the certificates' states, or 0 if it is unknown.
    """

    routes: tuple[RouteStatus, ...] = ()
    nodes: tuple[EdgeNodeStatus, ...] = ()
    settings: EdgeSpec = EdgeSpec()
    wildcards: tuple[CertificateStatus, ...] = ()
    leader_time: float = 0.0
