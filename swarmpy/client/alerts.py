"""Client calls for the receivers of alerts, and for mutes."""

from __future__ import annotations

import builtins
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.alerts.mail import parse_mail_server
from swarmpy.model.alerts.receivers import AlertMute, MuteKind, ReceiverKind, ReceiverStatus, check_receiver_url
from swarmpy.model.validate.alerts import check_email_options, check_headers, check_mute
from swarmpy.rpc.convert import from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.alerts_pb2_grpc import AlertsAsyncStub  # exists only in the type stubs

_RECEIVER_TIMEOUT_S: Final = 60.0
"""How long the leader waits for the slowest kind of receiver, a mail server."""


class Alerts:
    """The calls that manage alert receivers (webhooks, email addresses, heartbeat URLs) and mutes (`client.alerts`).

    URLs, passwords and the values of headers cannot be read back.
    """

    def __init__(self, stub: AlertsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def add(
        self,
        url: str,
        kind: ReceiverKind = ReceiverKind.JSON,
        *,
        name: str = "",
        stacks: Sequence[str] = (),
        severities: Sequence[str] = (),
        headers: Mapping[str, str] | None = None,
        ca_pem: str = "",
        timeout_s: float | None = None,
    ) -> str:
        """Add a receiver and return its name, which by default is derived from `kind`.

        Args:
            stacks: send only the alerts of these stacks: names, or prefixes followed by `*`.
            severities: send only the alerts with these `Severity` values.
            headers: added to each request, and stored like a secret.
            ca_pem: the CA certificates to trust instead of the system's.
        """
        check_receiver_url(url)
        check_headers(headers or {})
        request = pb.AddReceiverRequest(
            request_id=self._call.request_id(),
            name=name,
            kind=kind,
            url=url,
            stacks=stacks,
            severities=severities,
            headers=headers,
            ca_pem=ca_pem,
        )
        return (await self._call(self._stub.AddReceiver, request, timeout_s)).name

    async def add_email(
        self,
        server: str,
        recipients: Sequence[str],
        *,
        sender: str = "",
        username: str = "",
        password: str = "",
        name: str = "",
        stacks: Sequence[str] = (),
        severities: Sequence[str] = (),
        ca_pem: str = "",
        timeout_s: float | None = None,
    ) -> str:
        """Add a receiver that gets its alerts by email, and return its name. The other arguments are those of `add`.

        Args:
            server: `HOST[:PORT]` for STARTTLS (by default on port 587) or for TLS on port 465, `smtps://HOST[:PORT]`
                for TLS on any port, or `smtp+plain://HOST[:PORT]` for a relay without TLS and without a login.
            sender: `ADDRESS` or `NAME <ADDRESS>`; by default the `username`.
            password: stored like a secret.
        """
        parsed = parse_mail_server(server, username, password)
        check_email_options(parsed, recipients, sender, {})
        request = pb.AddReceiverRequest(
            request_id=self._call.request_id(),
            name=name,
            kind=ReceiverKind.EMAIL,
            url=parsed.url,
            stacks=stacks,
            severities=severities,
            ca_pem=ca_pem,
            recipients=recipients,
            sender=sender,
        )
        return (await self._call(self._stub.AddReceiver, request, timeout_s)).name

    async def remove(self, ref: str, *, timeout_s: float | None = None) -> None:
        """Remove a receiver, by name or id, with its undelivered messages."""
        request = pb.RemoveReceiverRequest(request_id=self._call.request_id(), ref=ref)
        await self._call(self._stub.RemoveReceiver, request, timeout_s)

    async def test(self, ref: str, *, timeout_s: float | None = None) -> str:
        """Have the leader send a test message or a heartbeat now. Return a short description of the reply.

        Raises:
            SwarmError: FAILED_PRECONDITION, with the cause, if it was not delivered.
        """
        request = pb.TestReceiverRequest(request_id=self._call.request_id(), ref=ref)
        timeout_s = timeout_s or self._call.timeout_s + _RECEIVER_TIMEOUT_S
        return (await self._call(self._stub.TestReceiver, request, timeout_s)).reply

    async def list(self, *, timeout_s: float | None = None) -> list[ReceiverStatus]:
        """Return the receivers with their delivery status, in order of name."""
        response = await self._call(self._stub.ListReceivers, pb.ListReceiversRequest(), timeout_s)
        return [from_proto(receiver, ReceiverStatus) for receiver in response.receivers]

    async def mute(
        self, kind: MuteKind, name: str, duration_s: float, *, comment: str = "", timeout_s: float | None = None
    ) -> AlertMute:
        """Start no alerts for a node, stack or service, or for the cluster (whose `name` is empty), for a while.

        This replaces any mute of the same object. When the mute ends, alerts are sent for the issues that remain.
        """
        check_mute(duration_s, comment)
        request = pb.MuteRequest(
            request_id=self._call.request_id(), kind=kind, name=name, duration_s=duration_s, comment=comment
        )
        return from_proto((await self._call(self._stub.Mute, request, timeout_s)).mute, AlertMute)

    async def unmute(self, kind: MuteKind, name: str = "", *, timeout_s: float | None = None) -> None:
        """End a mute early."""
        request = pb.UnmuteRequest(request_id=self._call.request_id(), kind=kind, name=name)
        await self._call(self._stub.Unmute, request, timeout_s)

    async def mutes(self, *, timeout_s: float | None = None) -> builtins.list[AlertMute]:
        """Return the mutes that are in effect, except those of stacks that the caller may not see."""
        response = await self._call(self._stub.ListMutes, pb.ListMutesRequest(), timeout_s)
        return [from_proto(mute, AlertMute) for mute in response.mutes]
