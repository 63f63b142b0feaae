"""The Operations gRPC service: lists long-running operations, such as deploys and reboots, and cancels them."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.api.v1 import operations_pb2 as pb
from swarmpy.api.v1 import operations_pb2_grpc
from swarmpy.errors import not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.backups import plan as backup_plan
from swarmpy.manager.deploys.interruptions import end_uncommitted
from swarmpy.manager.deploys.results import finished
from swarmpy.manager.deploys.steps import undoing
from swarmpy.manager.mesh import requests as mesh_requests
from swarmpy.manager.operations.waits import list_operations
from swarmpy.manager.reboots import plan as reboot_plan
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import BACKUPS, CLUSTERS, NODES, STACK_DEPLOYS, UPGRADES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.upgrades import requests as upgrade_requests
from swarmpy.manager.volumes.transfers import requests as transfer_requests
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.node import with_spec
from swarmpy.model.cluster.upgrade import UpgradeAction
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.reports.operation import Operation, OperationKind
from swarmpy.model.states import Availability
from swarmpy.model.storage.backup import BackupWork
from swarmpy.rpc.convert import fill
from swarmpy.util.clock import Clock

# ruff: noqa: N802  # the methods have the names that the proto gives them


class OperationsServicer(operations_pb2_grpc.OperationsServicer):
    def __init__(self, store: ApiStore, clock: Clock) -> None:
        self._store, self._clock = store, clock

    async def ListOperations(self, request: pb.ListOperationsRequest, context: Any) -> pb.ListOperationsResponse:
        response = pb.ListOperationsResponse()
        for operation in _visible_operations(self._store.view(), self._clock.now()):
            fill(response.operations.add(), operation)
        return response

    async def CancelOperation(self, request: pb.CancelOperationRequest, context: Any) -> pb.CancelOperationResponse:
        def change(tx: Transaction) -> object:
            operation = _find_operation(tx, request.ref, self._clock.now())
            _check_role(operation)
            if operation.cancel is None:
                raise precondition(f"cannot cancel {operation.label}: {operation.cancel_problem}")
            _cancel(tx, operation, self._clock.now())
            return msgspec.to_builtins(operation)  # the result is stored for retries, so it must be plain data

        result = await self._store.update(change, request_id=checked_request_id(request))
        response = pb.CancelOperationResponse()
        fill(response.operation, msgspec.convert(result, Operation))
        return response


def _visible_operations(view: StoreView, now: float) -> list[Operation]:
    """Return the operations that the caller may see.

    An operation on a node or on the cluster may name any stack's services, so only callers with a role on all stacks
    see it.
    """
    caller = current_caller()
    return [
        operation for operation in list_operations(unfiltered(view), now) if caller.may(Role.VIEWER, operation.stack)
    ]


def _find_operation(view: StoreView, ref: str, now: float) -> Operation:
    found = next((operation for operation in _visible_operations(view, now) if operation.id == ref), None)
    if found is None:
        raise not_found(f"no operation {ref!r} is in progress: see `swarmpy operation ls`")
    return found


def _check_role(operation: Operation) -> None:
    caller, role = current_caller(), operation.role_to_cancel
    if not caller.may(role, operation.stack):
        raise caller.denied(f"cancel {operation.label}", role, None if role is Role.ADMIN else operation.stack)


def _cancel(tx: Transaction, operation: Operation, now: float) -> None:
    match OperationKind(operation.kind):
        case OperationKind.UPGRADE:
            tx.update(UPGRADES, replace(upgrade_requests.control(tx, UpgradeAction.ROLLBACK), updated_at=now))
        case OperationKind.CONVERSION:
            tx.update(CLUSTERS, replace(mesh_requests.canceled(tx), updated_at=now))
        case OperationKind.REBOOT:
            node = find_node(tx, operation.object_id)
            assert node.reboot is not None, "the operation is derived from it"
            tx.update(NODES, replace(node, reboot=reboot_plan.canceled(tx, node, node.reboot, now)))
        case OperationKind.DRAIN:
            node = find_node(tx, operation.object_id)
            spec = replace(node.spec, availability=Availability.ACTIVE)
            tx.update(NODES, with_spec(node, spec, revision=tx.revision, now_s=now))
        case OperationKind.MOVE | OperationKind.IMPORT | OperationKind.RESTORE | OperationKind.TEST:
            transfer = tx.get(VOLUME_TRANSFERS, operation.object_id)
            assert transfer is not None, "the operation is derived from it"
            transfer_requests.cancel(tx, transfer)
        case OperationKind.DEPLOY:
            deploy = tx.get(STACK_DEPLOYS, operation.object_id)
            assert deploy is not None, "the operation is derived from it"
            message = f"{current_caller().user} canceled it"
            if deploy.is_staging:
                tx.update(STACK_DEPLOYS, end_uncommitted(tx, deploy, DeployResult.FAILED, message, now))
            elif deploy.restore is not None:  # it has changed nothing yet at this point, so it ends without an undo
                tx.update(STACK_DEPLOYS, finished(deploy, DeployResult.FAILED, message, now))
            else:
                tx.update(STACK_DEPLOYS, undoing(deploy, message, now))
        case OperationKind.BACKUP | OperationKind.TRIAL:
            work = BackupWork(operation.kind)
            for status in backup_plan.run_together(tx, operation.object_id, work):
                tx.update(BACKUPS, replace(backup_plan.with_cancel_request(status, work), updated_at=now))
