"""The Membership gRPC service.

The caller is identified by its certificate, or by the manager that forwards the call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.api.v1 import membership_pb2 as pb
from swarmpy.api.v1 import membership_pb2_grpc, node_pb2
from swarmpy.manager.membership.admission import RaftMembershipApi
from swarmpy.rpc.bootstrap import membership_request_id

# ruff: noqa: N802  # the methods have the names that the proto gives them


AdmitCallback = Callable[[node_pb2.IssueCertificateRequest], Awaitable[node_pb2.IssueCertificateResponse]]


class MembershipServicer(membership_pb2_grpc.MembershipServicer):
    """Serves the requests of joining and leaving managers.

    Args:
        caller: returns the id of the calling node, given the RPC context.
        admit: admits a node whose request was forwarded from another manager's bootstrap port.
    """

    def __init__(self, admission: RaftMembershipApi, caller: Callable[[Any], str], admit: AdmitCallback) -> None:
        self._admission, self._caller, self._admit = admission, caller, admit

    async def JoinManagers(self, request: pb.JoinManagersRequest, context: Any) -> pb.JoinManagersResponse:
        result = await self._admission.join(
            self._caller(context), request.addr, request.feature_level, membership_request_id(request)
        )
        response = pb.JoinManagersResponse(member_id=result.member_id, feature_level=result.feature_level)
        for member_id, node_id, addr in result.members:
            response.members.add(member_id=member_id, node_id=node_id, addr=addr)
        return response

    async def LeaveManagers(self, request: pb.LeaveManagersRequest, context: Any) -> pb.LeaveManagersResponse:
        await self._admission.leave(self._caller(context), membership_request_id(request))
        return pb.LeaveManagersResponse()

    async def AdmitNode(
        self, request: node_pb2.IssueCertificateRequest, context: Any
    ) -> node_pb2.IssueCertificateResponse:
        return await self._admit(request)
