"""The Alerts gRPC service: adds, lists, removes and tests the receivers of alerts."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any

import msgspec

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.api.v1 import alerts_pb2_grpc
from swarmpy.clock import Clock
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.ids import RandomBytes, new_id
from swarmpy.manager.alerts.delivery import seal_url, unseal_url
from swarmpy.manager.alerts.messages import sample_message
from swarmpy.manager.alerts.webhook import WebhookDeliveryError, WebhookSender
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX, find_named
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ALERT_RECEIVERS, ALERTS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.alerts import MAX_RECEIVERS, AlertReceiver, ReceiverKind, ReceiverStatus, check_receiver_url
from swarmpy.model.validate.names import check_config_or_secret_name

# ruff: noqa: N802  # the methods have the names that the proto gives them


class AlertsServicer(alerts_pb2_grpc.AlertsServicer):
    """Serves the API for alert receivers (webhooks).

    Args:
        last_outcome: returns the time of a receiver's last successful delivery, and its last error.
    """

    def __init__(
        self,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        sender: WebhookSender,
        last_outcome: Callable[[str], tuple[float, str]],
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._sender, self._last_outcome = sender, last_outcome

    async def AddReceiver(self, request: pb.AddReceiverRequest, context: Any) -> pb.AddReceiverResponse:
        if request.kind not in tuple(ReceiverKind):
            raise invalid(f"unknown kind of alert receiver: use one of {', '.join(ReceiverKind)}")
        if request.name and (problems := list(check_config_or_secret_name("name", request.name, "receiver"))):
            raise InvalidSpecError(problems)
        check_receiver_url(request.url)
        kind, receiver_id = ReceiverKind(request.kind), new_id(self._random_bytes)

        def change(tx: Transaction) -> str:
            if len(tx.all(ALERT_RECEIVERS)) >= MAX_RECEIVERS:
                raise precondition(f"a cluster can have {MAX_RECEIVERS} alert receivers: remove one first")
            name = request.name or _unused_name(tx, kind)
            if tx.find(ALERT_RECEIVERS, "name", name):
                raise SwarmError(Code.ALREADY_EXISTS, f"alert receiver {name} already exists: choose another name")
            url = seal_url(tx, receiver_id, request.url, self._random_bytes)
            row = AlertReceiver(id=receiver_id, name=name, kind=kind, sealed_url=url, created_at=self._clock.now())
            return tx.create(ALERT_RECEIVERS, row).name

        return pb.AddReceiverResponse(name=await self._store.update(change, request_id=checked_request_id(request)))

    async def ListReceivers(self, request: pb.ListReceiversRequest, context: Any) -> pb.ListReceiversResponse:
        receivers = sorted(self._store.view().all(ALERT_RECEIVERS), key=lambda receiver: receiver.name)
        rows = [pb.ReceiverStatus(**msgspec.structs.asdict(self._status(receiver))) for receiver in receivers]
        return pb.ListReceiversResponse(receivers=rows)

    async def RemoveReceiver(self, request: pb.RemoveReceiverRequest, context: Any) -> pb.RemoveReceiverResponse:
        def change(tx: Transaction) -> None:
            tx.delete(ALERT_RECEIVERS, _find(tx, request.ref).id)  # the alert loop deletes its alerts

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.RemoveReceiverResponse()

    async def TestReceiver(self, request: pb.TestReceiverRequest, context: Any) -> pb.TestReceiverResponse:
        view = self._store.view()
        receiver, cluster = _find(view, request.ref), get_cluster(view)
        message = None
        if receiver.kind is not ReceiverKind.HEARTBEAT:
            message = sample_message(new_id(self._random_bytes), receiver.kind, cluster, self._clock.now())
        try:
            await self._sender.send(unseal_url(cluster, receiver), message)
        except WebhookDeliveryError as error:
            raise precondition(
                f"the test of alert receiver {receiver.name} failed: {error.reason}; check its URL, and that every "
                "manager can reach it"
            ) from error
        return pb.TestReceiverResponse()

    def _status(self, receiver: AlertReceiver) -> ReceiverStatus:
        alerts = self._store.view().find(ALERTS, "receiver_id", receiver.id)
        last_success_at, last_error = self._last_outcome(receiver.id)
        return ReceiverStatus(
            id=receiver.id,
            name=receiver.name,
            kind=receiver.kind.value,
            created_at=receiver.created_at,
            firing=sum(alert.is_firing for alert in alerts),
            queued=sum(alert.queued_messages for alert in alerts),
            last_success_at=last_success_at,
            last_error=last_error,
        )


def _find(view: StoreView, ref: str) -> AlertReceiver:
    return find_named(view, ALERT_RECEIVERS, ref, least=MIN_SPEC_ID_PREFIX)


def _unused_name(view: StoreView, kind: ReceiverKind) -> str:
    base = "webhook" if kind is ReceiverKind.JSON else kind.value
    names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
    return next(name for name in names if not view.find(ALERT_RECEIVERS, "name", name))
