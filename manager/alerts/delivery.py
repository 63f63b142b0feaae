"""Delivery of queued alert messages, in order, and of heartbeats to each receiver. Receivers' URLs are stored
encrypted."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailures
from swarmpy.manager.alerts.messages import MailMessage, Message, alert_message
from swarmpy.manager.alerts.observations import DeliveryFailure
from swarmpy.manager.alerts.policy import next_to_send
from swarmpy.manager.alerts.routing import alerts_in_queue
from swarmpy.manager.alerts.smtp import send_mail
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint, Sender
from swarmpy.manager.alerts.webhook import HttpWebhookSender
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ALERT_RECEIVERS, ALERTS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.alerts.receivers import Alert, AlertReceiver, ReceiverKind
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.security import sealing
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes
from swarmpy.util.retry import retry

HEARTBEAT_INTERVAL_S: Final = 60.0
FIRST_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 60.0
MAX_RETRY_AFTER_S: Final = 300.0
SLACK_INTERVAL_S: Final = 1.0
"""Slack allows a webhook about one message a second."""

_log = structlog.get_logger()


class NetworkSender:
    """Sends emails over SMTP, and everything else over HTTP."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._http = HttpWebhookSender(environ)

    async def send(self, endpoint: Endpoint, message: Message | None) -> str:
        if isinstance(message, MailMessage):
            return await send_mail(endpoint, message)
        return await self._http.send(endpoint, message)


class AlertDelivery:
    """The control loop that runs an `AlertSender` for each receiver. It can be restarted.

    It is separate from the loop that creates alerts, so that an alert about that loop's failure is still delivered.

    Args:
        read_barrier: returns once a quorum has confirmed the leader; raises SwarmError otherwise.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        sender: Sender,
        read_barrier: Callable[[], Awaitable[None]],
        loop_failures: LoopFailures,
    ) -> None:
        self._store, self._clock, self._sender = store, clock, sender
        self._read_barrier, self._loop_failures = read_barrier, loop_failures
        self._senders: dict[str, tuple[AlertSender, asyncio.Task[None]]] = {}

    def last_outcome(self, receiver_id: str) -> tuple[float, str]:
        """Return the time of a receiver's last successful delivery and its last error, since this loop started."""
        if receiver_id not in self._senders:
            return 0.0, ""
        sender, _ = self._senders[receiver_id]
        return sender.last_success_at, sender.failure.reason

    def errors(self) -> dict[str, DeliveryFailure]:
        """Return each receiver's last error, by id."""
        return {receiver_id: sender.failure for receiver_id, (sender, _) in self._senders.items()}

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    with self._store.watch(ALERT_RECEIVERS) as watch:
                        self._sync_senders(group)
                        await watch.wait()
        finally:
            self._senders.clear()

    def _sync_senders(self, group: asyncio.TaskGroup) -> None:
        receivers = {receiver.id: receiver for receiver in self._store.view().all(ALERT_RECEIVERS)}
        for removed in self._senders.keys() - receivers.keys():
            _, task = self._senders.pop(removed)
            task.cancel()
        for added in receivers.keys() - self._senders.keys():
            sender = AlertSender(receivers[added], self._store, self._clock, self._sender, self._check_health)
            self._senders[added] = (sender, group.create_task(sender.run()))

    async def _check_health(self) -> None:
        for loop in (AuxiliaryLoop.ALERTS, AuxiliaryLoop.ALERT_DELIVERY):
            if (failure := self._loop_failures.get(loop)) is not None and failure.count > 1:
                raise DeliveryError(f"not sent, because the {loop.label} loop keeps failing")
        try:
            await self._read_barrier()
        except SwarmError as error:
            raise DeliveryError(f"no quorum: {error.message}") from error


class AlertSender:
    """Sends alerts or heartbeats to one receiver, one request at a time, and remembers the last outcome.

    Each email recipient has its own queue and retries, so a recipient that the mail server refuses does not delay the
    other recipients.

    Args:
        check_health: raises DeliveryError if the cluster may be unable to send alerts. No heartbeat is sent then.
    """

    def __init__(
        self,
        receiver: AlertReceiver,
        store: Store,
        clock: Clock,
        sender: Sender,
        check_health: Callable[[], Awaitable[None]],
    ) -> None:
        self._receiver, self._store, self._clock = receiver, store, clock
        self._sender, self._check_health = sender, check_health
        self.last_success_at = 0.0
        self._errors = dict.fromkeys(receiver.queues, "")
        self._dropped_at: dict[str, float] = {}
        # The login error, and the monotonic time of the next attempt.
        self._refused_login: tuple[DeliveryError, float] | None = None
        self._sending = asyncio.Lock()  # mail servers limit the concurrent connections of an account

    @property
    def failure(self) -> DeliveryFailure:
        """The distinct errors of the queues whose last attempt failed."""
        reason = "; ".join(dict.fromkeys(filter(None, self._errors.values())))
        return DeliveryFailure(reason, min(self._dropped_at.values(), default=None))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for recipient in self._receiver.queues:
                group.create_task(self._deliver(recipient))

    async def _deliver(self, recipient: str) -> None:
        """Deliver one queue until cancelled, with exponential backoff after failures."""
        step = self._send_heartbeat if self._receiver.kind is ReceiverKind.HEARTBEAT else self._send_next_message
        failures = 0
        while True:
            try:
                await step(recipient)
                failures = 0
            except DeliveryError as error:
                if error.reason != self._errors[recipient]:
                    _log.warning("alert_delivery_failed", receiver=self._receiver.name, reason=error.reason)
                self._errors[recipient] = error.reason
                delay_s = exponential_s(failures, base_s=FIRST_RETRY_S, cap_s=MAX_RETRY_S)
                await self._clock.sleep(max(delay_s, min(error.retry_after_s, MAX_RETRY_AFTER_S)))
                failures += 1

    async def _send_heartbeat(self, recipient: str) -> None:
        await self._check_health()
        await self._send(recipient, None)
        await self._clock.sleep(HEARTBEAT_INTERVAL_S)

    async def _send_next_message(self, recipient: str) -> None:
        while (alert := next_to_send(alerts_in_queue(self._store.view(), self._receiver.id, recipient))) is None:
            with self._store.watch(ALERTS) as watch:
                await watch.wait()
        message = alert_message(alert, self._receiver, get_cluster(self._store.view()))
        try:
            await self._send(recipient, message)
        except DeliveryError as error:
            if not error.is_permanent:
                raise
            # A retry would fail too, and would block the messages behind this one.
            _log.warning("alert_message_dropped", receiver=self._receiver.name, id=message.id, reason=error.reason)
            self._errors[recipient] = f"{error.reason}; message {message.id} was dropped"
            # Otherwise a dropped alert about undelivered alerts would raise the same alert again, forever.
            if alert.issue.condition != Condition.ALERTS_UNDELIVERED:
                self._dropped_at.setdefault(recipient, self._clock.now())
        await self._record_sent(alert)
        if self._receiver.kind is ReceiverKind.SLACK:
            await self._clock.sleep(SLACK_INTERVAL_S)

    async def _send(self, recipient: str, message: Message | None) -> None:
        async with self._sending:
            # One failed login counts for all recipients, because servers ban a client that fails many in a row.
            if self._refused_login is not None and self._clock.monotonic() < self._refused_login[1]:
                raise self._refused_login[0]
            try:
                await self._sender.send(unseal_endpoint(get_cluster(self._store.view()), self._receiver), message)
            except DeliveryError as error:
                if error.is_about_login:
                    self._refused_login = (error, self._clock.monotonic() + error.retry_after_s)
                raise
        self.last_success_at, self._errors[recipient] = self._clock.now(), ""
        self._dropped_at.pop(recipient, None)

    async def _record_sent(self, alert: Alert) -> None:
        """Store that a message was delivered, retrying until the write succeeds, so that it is not sent twice."""
        await retry(
            lambda: self._store.update(partial(_mark_sent, alert)),
            self._clock,
            delay_s=FIRST_RETRY_S,
            on_retry=lambda error: _log.info("alert_write_failed", reason=error.message),
        )


def seal_url(tx: Transaction, receiver_id: str, url: str, random_bytes: RandomBytes) -> bytes:
    """Encrypt a URL for one receiver."""
    return sealing.seal(ensure_data_key(tx, random_bytes), _purpose(receiver_id), url.encode(), random_bytes)


def seal_headers(tx: Transaction, receiver_id: str, headers: Mapping[str, str], random_bytes: RandomBytes) -> bytes:
    """Encrypt the headers of one receiver. The result is empty if there are none."""
    if not headers:
        return b""
    data = msgspec.json.encode(dict(headers))
    return sealing.seal(ensure_data_key(tx, random_bytes), _headers_purpose(receiver_id), data, random_bytes)


def unseal_endpoint(cluster: Cluster, receiver: AlertReceiver) -> Endpoint:
    """Return a receiver's URL, headers and CA. Raises DeliveryError if they cannot be decrypted."""
    key, sealed_headers = cluster.data_key, receiver.sealed_headers
    url = sealing.unseal(key, _purpose(receiver.id), receiver.sealed_url)
    headers = sealing.unseal(key, _headers_purpose(receiver.id), sealed_headers) if sealed_headers else b"{}"
    if url is None or headers is None:
        raise DeliveryError("the stored URL cannot be decrypted; remove the receiver and add it again")
    return Endpoint(url.decode(), msgspec.json.decode(headers, type=dict[str, str]), receiver.ca_pem)


def _purpose(receiver_id: str) -> str:
    return f"alert-receiver/{receiver_id}"


def _headers_purpose(receiver_id: str) -> str:
    return f"{_purpose(receiver_id)}/headers"


def _mark_sent(sent: Alert, tx: Transaction) -> None:
    """Record that an alert's next message was delivered.

    After the "firing" message the alert is marked as sent, and after the "resolved" message it is deleted.

    `sent` is the alert as it was when the message was built. The stored alert may have ended since then.
    """
    stored = tx.get(ALERTS, sent.id)
    if stored is None:
        return
    if sent.is_start_sent:
        tx.delete(ALERTS, sent.id)
    else:
        tx.update(ALERTS, msgspec.structs.replace(stored, is_start_sent=True))
