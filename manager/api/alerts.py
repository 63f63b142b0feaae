"""The Alerts gRPC service: adds, lists, removes and tests the receivers of alerts, and manages mutes."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Any, cast

import msgspec

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.api.v1 import alerts_pb2_grpc
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import visible
from swarmpy.manager.alerts.delivery import seal_headers, seal_url, unseal_endpoint
from swarmpy.manager.alerts.messages import sample_message
from swarmpy.manager.alerts.routing import alerts_in_queue
from swarmpy.manager.alerts.transport import DeliveryError, Sender
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX, find_named
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ALERT_MUTES, ALERT_RECEIVERS, NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.alerts.mail import UNENCRYPTED, parse_mail_server
from swarmpy.model.alerts.receivers import (
    MAX_RECEIVERS,
    AlertMute,
    AlertReceiver,
    MuteKind,
    ReceiverKind,
    ReceiverStatus,
    check_receiver_url,
    mute_id,
)
from swarmpy.model.validate.alerts import (
    MAX_CA_BYTES,
    check_email_options,
    check_headers,
    check_mute,
    check_receiver_scope,
    parse_mute_kind,
)
from swarmpy.model.validate.names import check_config_or_secret_name
from swarmpy.rpc.convert import to_proto
from swarmpy.security.tls_client import client_context
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them


class AlertsServicer(alerts_pb2_grpc.AlertsServicer):
    """Serves the API for alert receivers and mutes.

    Args:
        last_outcome: returns the time of a receiver's last successful delivery, and its last error.
    """

    def __init__(
        self,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        sender: Sender,
        last_outcome: Callable[[str], tuple[float, str]],
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._sender, self._last_outcome = sender, last_outcome
        self._tests: dict[str, tuple[float, str]] = {}  # the time and error of each receiver's last test, by id

    async def AddReceiver(self, request: pb.AddReceiverRequest, context: Any) -> pb.AddReceiverResponse:
        if request.kind not in tuple(ReceiverKind):
            raise invalid(f"unknown kind of alert receiver: use one of {', '.join(ReceiverKind)}")
        if request.name and (problems := list(check_config_or_secret_name("name", request.name, "receiver"))):
            raise InvalidSpecError(problems)
        kind, receiver_id = ReceiverKind(request.kind), new_id(self._random_bytes)
        url, sender = _checked_url_and_sender(kind, request)
        check_receiver_scope(kind, request.stacks, request.severities)
        check_headers(request.headers)
        if request.ca_pem:
            await _check_ca(url, request.ca_pem)

        def change(tx: Transaction) -> str:
            if len(tx.all(ALERT_RECEIVERS)) >= MAX_RECEIVERS:
                raise precondition(f"a cluster can have {MAX_RECEIVERS} alert receivers: remove one first")
            name = request.name or _unused_name(tx, kind)
            if tx.find(ALERT_RECEIVERS, "name", name):
                raise SwarmError(Code.ALREADY_EXISTS, f"alert receiver {name} already exists: choose another name")
            row = AlertReceiver(
                id=receiver_id,
                name=name,
                kind=kind,
                sealed_url=seal_url(tx, receiver_id, url, self._random_bytes),
                created_at=self._clock.now(),
                stacks=tuple(sorted(set(request.stacks))),
                severities=tuple(sorted(set(request.severities))),
                header_names=tuple(sorted(request.headers)),
                sealed_headers=seal_headers(tx, receiver_id, request.headers, self._random_bytes),
                ca_pem=request.ca_pem,
                recipients=tuple(dict.fromkeys(request.recipients)),
                sender=sender,
            )
            return tx.create(ALERT_RECEIVERS, row).name

        return pb.AddReceiverResponse(name=await self._store.update(change, request_id=checked_request_id(request)))

    async def ListReceivers(self, request: pb.ListReceiversRequest, context: Any) -> pb.ListReceiversResponse:
        receivers = sorted(self._store.view().all(ALERT_RECEIVERS), key=lambda receiver: receiver.name)
        rows = [pb.ReceiverStatus(**msgspec.structs.asdict(self._status(receiver))) for receiver in receivers]
        return pb.ListReceiversResponse(receivers=rows)

    async def RemoveReceiver(self, request: pb.RemoveReceiverRequest, context: Any) -> pb.RemoveReceiverResponse:
        def change(tx: Transaction) -> None:
            tx.delete(ALERT_RECEIVERS, _find(tx, request.ref).id)  # the alert loop deletes the receiver's alerts

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.RemoveReceiverResponse()

    async def TestReceiver(self, request: pb.TestReceiverRequest, context: Any) -> pb.TestReceiverResponse:
        view = self._store.view()
        receiver, cluster = _find(view, request.ref), get_cluster(view)
        message = None
        if receiver.kind is not ReceiverKind.HEARTBEAT:
            message = sample_message(new_id(self._random_bytes), receiver, cluster, self._clock.now())
        self._tests = {key: test for key, test in self._tests.items() if view.get(ALERT_RECEIVERS, key) is not None}
        try:
            reply = await self._sender.send(unseal_endpoint(cluster, receiver), message)
        except DeliveryError as error:
            self._tests[receiver.id] = (self._clock.now(), error.reason)
            detail = f"it replied: {error.body}" if error.body else "check its URL, and that every manager can reach it"
            reason = error.reason if receiver.kind is ReceiverKind.EMAIL else f"{error.reason}; {detail}"
            raise precondition(f"the test of alert receiver {receiver.name} failed: {reason}") from error
        self._tests[receiver.id] = (self._clock.now(), "")
        return pb.TestReceiverResponse(reply=reply)

    async def Mute(self, request: pb.MuteRequest, context: Any) -> pb.MuteResponse:
        kind, now = parse_mute_kind(request.kind, request.name), self._clock.now()
        check_mute(request.duration_s, request.comment)

        def change(tx: Transaction) -> AlertMute:
            name, stack = _find_mute_target(tx, kind, request.name)
            mute = AlertMute(
                id=mute_id(kind, name),
                kind=kind,
                name=name,
                stack=stack,
                expires_at=now + request.duration_s,
                comment=request.comment,
                created_by=current_caller().user,
                created_at=now,
            )
            if (earlier := tx.get(ALERT_MUTES, mute.id)) is None:
                return tx.create(ALERT_MUTES, mute)
            return tx.update(ALERT_MUTES, msgspec.structs.replace(mute, version=earlier.version))

        stored = await self._store.update(change, request_id=checked_request_id(request))
        return pb.MuteResponse(mute=cast(pb.AlertMute, to_proto(stored)))

    async def Unmute(self, request: pb.UnmuteRequest, context: Any) -> pb.UnmuteResponse:
        wanted = mute_id(parse_mute_kind(request.kind, request.name), request.name)

        def change(tx: Transaction) -> None:
            if visible(tx).get(ALERT_MUTES, wanted) is None:
                raise not_found(f"{wanted.replace('/', ' ', 1)[:100]} is not muted: see `swarmpy alert mutes`")
            tx.delete(ALERT_MUTES, wanted)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.UnmuteResponse()

    async def ListMutes(self, request: pb.ListMutesRequest, context: Any) -> pb.ListMutesResponse:
        mutes = sorted(self._store.view().all(ALERT_MUTES), key=lambda mute: mute.id)
        now = self._clock.now()
        return pb.ListMutesResponse(
            mutes=[cast(pb.AlertMute, to_proto(mute)) for mute in mutes if mute.expires_at > now]
        )

    def _status(self, receiver: AlertReceiver) -> ReceiverStatus:
        queues = [alerts_in_queue(self._store.view(), receiver.id, recipient) for recipient in receiver.queues]
        last_success_at, last_error = self._last_outcome(receiver.id)
        tested_at, test_error = self._tests.get(receiver.id, (0.0, ""))
        if not test_error:
            last_success_at = max(last_success_at, tested_at)
        elif tested_at > last_success_at:
            last_error = last_error or f"its test failed: {test_error}"
        return ReceiverStatus(
            id=receiver.id,
            name=receiver.name,
            kind=receiver.kind.value,
            created_at=receiver.created_at,
            firing=max(sum(alert.is_firing for alert in alerts) for alerts in queues),
            queued=max(sum(alert.queued_messages for alert in alerts) for alerts in queues),
            last_success_at=last_success_at,
            last_error=last_error,
            stacks=receiver.stacks,
            severities=receiver.severities,
            header_names=receiver.header_names,
            has_ca=bool(receiver.ca_pem),
            recipients=receiver.recipients,
        )


def _checked_url_and_sender(kind: ReceiverKind, request: pb.AddReceiverRequest) -> tuple[str, str]:
    if kind is ReceiverKind.EMAIL:
        server = parse_mail_server(request.url)
        check_email_options(server, request.recipients, request.sender, request.headers)
        return server.url, request.sender or server.username
    if request.recipients or request.sender:
        raise invalid("only an email receiver has recipients and a sender: leave them out")
    check_receiver_url(request.url)
    return request.url, ""


async def _check_ca(url: str, ca_pem: str) -> None:
    if url.startswith(UNENCRYPTED):
        raise invalid(f"a CA has no effect without TLS: leave out either {UNENCRYPTED}:// or the CA")
    if url.lower().startswith("http:"):
        raise invalid("a CA has no effect on a plain HTTP URL: use https://, or leave out the CA")
    if len(ca_pem) > MAX_CA_BYTES or "PRIVATE KEY-----" in ca_pem:
        raise invalid(f"the CA must have only certificates, no private key, and at most {MAX_CA_BYTES} bytes")
    try:
        await asyncio.to_thread(client_context, ca_pem=ca_pem)
    except (OSError, TypeError, ValueError) as error:  # TypeError: it is not ASCII
        raise invalid("the CA is not valid: give one or more certificates in PEM format") from error


def _find_mute_target(view: StoreView, kind: MuteKind, ref: str) -> tuple[str, str]:
    """Return the name and the stack of the object whose alerts are to be muted.

    The object must exist, so that a typo raises an error and does not create a useless mute.
    """
    match kind:
        case MuteKind.CLUSTER:
            return "", ""
        case MuteKind.NODE:
            return find_named(view, NODES, ref, least=MIN_SPEC_ID_PREFIX).name, ""
        case MuteKind.SERVICE:
            service = find_named(view, SERVICES, ref, least=MIN_SPEC_ID_PREFIX)
            return service.name, service.stack
        case MuteKind.STACK:
            if not any(service.stack == ref for service in visible(view).find(SERVICES, "stack", ref)):
                raise not_found(f"stack {ref[:100]} not found: see `swarmpy stack ls`")
            return ref, ref


def _find(view: StoreView, ref: str) -> AlertReceiver:
    return find_named(view, ALERT_RECEIVERS, ref, least=MIN_SPEC_ID_PREFIX)


def _unused_name(view: StoreView, kind: ReceiverKind) -> str:
    base = "webhook" if kind is ReceiverKind.JSON else kind.value
    names = itertools.chain([base], (f"{base}-{number}" for number in itertools.count(2)))
    return next(name for name in names if not view.find(ALERT_RECEIVERS, "name", name))
