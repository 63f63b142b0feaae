"""The refusal to change a swarm whose managers are too old for this client.

An old manager ignores the fields of a request that it does not know, and never stores the verdict that a wait needs.
Reads are not refused, and neither are the writes that an upgrade needs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import precondition
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

_ALWAYS_ALLOWED: Final = frozenset(
    {
        "StartUpgradeRequest",
        "ControlUpgradeRequest",
        "CancelOperationRequest",
        "RunBackupsRequest",
        # A node that is lost can block an upgrade until it is demoted and removed.
        "UpdateNodeRequest",
        "SetNodeAbsenceRequest",
        "RemoveNodeRequest",
        # A leaked token must not stay valid because of a version.
        "RevokeTokenRequest",
    }
)


def require_current_managers(feature_level: int) -> None:
    """Raise FAILED_PRECONDITION if this client cannot work with a swarm of this feature level."""
    if feature_level < LAST_LEVEL:
        raise precondition(
            f"the swarm's managers run a release before {LAST_RELEASE}, or their upgrade is not finalized: run "
            "`swarmpy swarm upgrade` for the steps, or use the swarm's own release of swarmpy"
        )


class ManagerCheck:
    """Checks a swarm's feature level once for a client. The level never falls, so a passed check stays valid."""

    def __init__(self, stub: ControlAsyncStub) -> None:
        self._stub = stub
        self.has_passed = False

    def is_needed_for(self, request: Any) -> bool:
        """Return whether a request must wait for `run`. Only writes have a request id."""
        is_write = bool(getattr(request, "request_id", ""))
        return is_write and not self.has_passed and type(request).__name__ not in _ALWAYS_ALLOWED

    def observe(self, response: object) -> None:
        """Take the level from any response that has it, which saves the call in `run`."""
        if isinstance(response, pb.GetClusterResponse) and response.cluster.feature_level >= LAST_LEVEL:
            self.has_passed = True

    async def run(self, request: None = None, *, timeout: float | None = None) -> None:
        """Raise FAILED_PRECONDITION if the managers are too old. `Caller` can call this like an RPC."""
        response = await self._stub.GetCluster(pb.GetClusterRequest(), timeout=timeout)
        require_current_managers(response.cluster.feature_level)
        self.has_passed = True
