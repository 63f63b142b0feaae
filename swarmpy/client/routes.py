"""Client calls for the status of routes and their certificates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.networking.route_status import CertificateStatus, RouteListing
from swarmpy.rpc.convert import unpack

if TYPE_CHECKING:
    from swarmpy.api.v1.edge_pb2_grpc import RoutesAsyncStub  # exists only in the type stubs

RENEWAL_TIMEOUT_S: Final = 300.0
_POLL_INTERVAL_S: Final = 0.25


class Routes:
    """The status of routes (`client.routes`). To change routes, update `ServiceSpec.routes`."""

    def __init__(self, stub: RoutesAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def list(self, *, timeout_s: float | None = None) -> RouteListing:
        """Return all routes with their certificates, the nodes that serve them, and the cluster's settings."""
        response = await self._call(self._stub.ListRoutes, pb.ListRoutesRequest(), timeout_s)
        return unpack(response.listing, RouteListing)

    async def internal_root(self, *, timeout_s: float | None = None) -> bytes:
        """Return the root certificate of the internal CA, in PEM.

        Raises:
            SwarmError: NOT_FOUND until a route has used an internal certificate.
        """
        return (await self._call(self._stub.GetInternalRoot, pb.GetInternalRootRequest(), timeout_s)).cert_pem

    async def start_renewal(self, host: str, *, timeout_s: float | None = None) -> int:
        """Start a renewal without waiting. Return the value that `renewals_completed` will have when it is done."""
        request = pb.ForceRenewalRequest(request_id=self._call.request_id(), host=host)
        return int((await self._call(self._stub.ForceRenewal, request, timeout_s)).number)

    async def renew(
        self, host: str, *, wait_s: float = RENEWAL_TIMEOUT_S, timeout_s: float | None = None
    ) -> CertificateStatus:
        """Get a new certificate and key for a host name, and return its status once the connected nodes serve it.

        The current certificate stays in use until then. After a failure or a timeout, the swarm keeps trying.

        Raises:
            SwarmError: NOT_FOUND if no route has the host; FAILED_PRECONDITION if the swarm does not issue its
                certificate, or the attempt fails; DEADLINE_EXCEEDED after `wait_s` seconds.
        """
        number = await self.start_renewal(host, timeout_s=timeout_s)
        deadline_s = self._call.clock.monotonic() + wait_s
        while True:
            status, obstacle = _renewal_progress(await self.list(timeout_s=timeout_s), host, number)
            if not obstacle:
                return status
            if self._call.clock.monotonic() >= deadline_s:
                message = f"after {wait_s:g} s, {obstacle}; the swarm keeps trying: see `swarmpy route explain {host}`"
                raise SwarmError(Code.DEADLINE_EXCEEDED, message, retryable=False)
            await self._call.clock.sleep(_POLL_INTERVAL_S)


def _renewal_progress(listing: RouteListing, host: str, number: int) -> tuple[CertificateStatus, str]:
    """Return a host's status, and what its renewal `number` still waits for: "" if nothing."""
    statuses = (*(certificate for route in listing.routes for certificate in route.certificates), *listing.wildcards)
    status = next((status for status in statuses if status.host == host), None)
    if status is None:
        raise not_found(f"the route of {host} was removed or stopped using TLS during the renewal")
    if status.renewals_completed < number:
        if status.retry_at:  # our renewal request cleared the back-off, so this failure is a new one
            raise precondition(
                f"the certificate of {host} was not renewed, and the swarm keeps trying: {status.problem}; {status.fix}"
            )
        return status, f"{host} has no new certificate yet"
    connected = [node for node in listing.nodes if node.is_connected]
    if not connected and listing.routes:
        return status, f"{host} has a new certificate, but no running node serves routes"
    behind = ", ".join(node.name for node in connected if not node.is_current)
    return status, behind and f"{host} has a new certificate, but these nodes do not serve it yet: {behind}"
