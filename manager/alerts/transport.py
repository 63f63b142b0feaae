"""The interface between the delivery of alerts and its clients for HTTP and SMTP."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol
from urllib.parse import unquote

from swarmpy.manager.alerts.messages import Message
from swarmpy.model.workload.masking import ValueMasker
from swarmpy.model.workload.task import sanitize_text

_CREDENTIAL: Final = re.compile(r"[^\s/?&=:@,;#]{8,}")
"""A part of a URL or a header that is long enough to be a credential."""


@dataclass(frozen=True, slots=True, repr=False)
class Endpoint:
    """Where and how to send a request. `url` and the values of `headers` are secrets."""

    url: str
    headers: Mapping[str, str] = field(default_factory=dict)
    ca_pem: str = ""

    def quote(self, body: bytes) -> str:
        """Return the start of a reply as one line, without the secrets that the receiver may have echoed."""
        secrets = [self.url, *self.headers.values()]
        secrets += [part for text in (*secrets, unquote(self.url)) for part in _CREDENTIAL.findall(text)]
        return ValueMasker(secrets).mask(sanitize_text(body.decode(errors="replace")).strip())


class DeliveryError(Exception):
    """A request was not accepted.

    Args:
        is_permanent: the receiver rejects this particular message.
        is_about_login: the mail server refuses the login, which all of a receiver's recipients share.
        retry_after_s: the minimum delay before the next attempt, or 0.
        body: the start of the receiver's reply, if there was one. It is not for the log.
    """

    def __init__(
        self,
        reason: str,
        *,
        is_permanent: bool = False,
        is_about_login: bool = False,
        retry_after_s: float = 0.0,
        body: str = "",
    ) -> None:
        super().__init__(reason)
        self.reason, self.is_permanent, self.retry_after_s, self.body = reason, is_permanent, retry_after_s, body
        self.is_about_login = is_about_login


class Sender(Protocol):
    async def send(self, endpoint: Endpoint, message: Message | None) -> str:
        """Send a message, or a heartbeat if there is none. Return a short description of the reply.

        Raises:
            DeliveryError: it was not accepted.
        """
