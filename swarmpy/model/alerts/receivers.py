"""Alerts: the receivers that are notified of the cluster's issues, the record of what each was sent, and mutes."""

import enum
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import invalid
from swarmpy.model.access.users import matches_stack
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.base import Model

MAX_RECEIVERS: Final = 10
MAX_URL_LENGTH: Final = 2048
MAX_QUEUED_MESSAGES: Final = 500
"""While a receiver has this many undelivered messages, no new alert starts for it."""


class ReceiverKind(enum.StrEnum):
    """The kind of an alert receiver.

    JSON and SLACK are webhooks. HEARTBEAT is a URL that is requested regularly while the cluster has a quorum.
    """

    JSON = "json"
    SLACK = "slack"
    HEARTBEAT = "heartbeat"
    EMAIL = "email"


class AlertReceiver(Model, frozen=True):
    """A destination for alerts, such as a webhook or email addresses. The API writes it.

    `sealed_url` and `sealed_headers` (a JSON object) are encrypted with the cluster's `data_key`. `stacks` (patterns,
    as in a grant) and `severities` limit its alerts unless they are empty. `ca_pem` replaces the system's trusted CAs.
    Only an email receiver has `recipients` and a `sender`. Its URL names the mail server and includes the login.
    """

    id: str
    name: str
    kind: ReceiverKind
    sealed_url: bytes
    version: int = 0
    created_at: float = 0.0
    stacks: tuple[str, ...] = ()
    severities: tuple[str, ...] = ()
    header_names: tuple[str, ...] = ()
    sealed_headers: bytes = b""
    ca_pem: str = ""
    recipients: tuple[str, ...] = ()
    sender: str = ""

    @property
    def queues(self) -> tuple[str, ...]:
        """The keys of the receiver's alert queues: one for each email address, or just "" for a webhook."""
        return self.recipients or ("",)

    def covers(self, stack: str) -> bool:
        """Return whether the receiver gets a stack's alerts; an empty name stands for services outside any stack."""
        return not self.stacks or matches_stack(self.stacks, stack)


class Alert(Model, frozen=True):
    """One occurrence of an issue, for one receiver. Only the leader's alert loop writes it.

    An alert has two messages, for the issue's start and for its end. The alert is stored before the first is sent and
    deleted after the second is delivered, so a new leader can continue the delivery. `issue` is the issue as it was at
    the start. `start_revision` and `end_revision` order the messages; `end_revision` is 0 while the issue lasts.
    `recipient` is one of the receiver's `queues`.
    """

    id: str
    receiver_id: str
    issue: ClusterIssue
    version: int = 0
    started_at: float = 0.0
    start_revision: int = 0
    is_start_sent: bool = False
    ended_at: float = 0.0
    end_revision: int = 0
    recipient: str = ""

    @property
    def is_firing(self) -> bool:
        return not self.end_revision

    @property
    def queued_messages(self) -> int:
        """How many of the alert's two messages (start and end) wait for delivery."""
        return (not self.is_start_sent) + (not self.is_firing)


class ReceiverStatus(Model, frozen=True):
    """A receiver as users see it, without its URL and its headers' values. `kind` holds a `ReceiverKind` value.

    `firing` counts its alerts that have not ended, and `queued` its undelivered messages. `last_success_at` (a Unix
    time, or 0) and `last_error` (empty if the last attempt succeeded) cover only the current leader's attempts.
    For an email receiver, both counts are the highest among its `recipients`.
    """

    id: str
    name: str
    kind: str
    created_at: float = 0.0
    firing: int = 0
    queued: int = 0
    last_success_at: float = 0.0
    last_error: str = ""
    stacks: tuple[str, ...] = ()
    severities: tuple[str, ...] = ()
    header_names: tuple[str, ...] = ()
    has_ca: bool = False
    recipients: tuple[str, ...] = ()


class MuteKind(enum.StrEnum):
    """What a mute covers. Muting a node also mutes the services that wait for that node."""

    CLUSTER = "cluster"
    NODE = "node"
    STACK = "stack"
    SERVICE = "service"


class AlertMute(Model, frozen=True):
    """A period in which no alert starts for the cluster, or for the node, stack or service `name`.

    The API writes it, and the alert loop deletes it after `expires_at`, a Unix time. `id` is its `mute_id`, so a new
    mute replaces an existing mute of the same object. `stack` is the muted stack, or the muted service's stack.
    """

    id: str
    kind: MuteKind
    name: str = ""
    stack: str = ""
    expires_at: float = 0.0
    comment: str = ""
    created_by: str = ""
    created_at: float = 0.0
    version: int = 0

    @property
    def owning_stack(self) -> str | None:
        """The stack whose operators may change the mute ("" outside all stacks), or None if only admins may."""
        return self.stack if self.kind in (MuteKind.STACK, MuteKind.SERVICE) else None


def mute_id(kind: MuteKind, name: str) -> str:
    return f"{kind}/{name}" if name else kind.value


def check_receiver_url(url: str) -> None:
    """Raise INVALID_ARGUMENT unless `url` is an HTTP or HTTPS URL. The error omits the URL, a secret."""
    if len(url) > MAX_URL_LENGTH:
        raise invalid(f"the URL is too long: the maximum is {MAX_URL_LENGTH} characters")
    if not url.isascii() or not url.isprintable() or " " in url:
        raise invalid("the URL contains spaces, control characters or non-ASCII characters: percent-encode them")
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise invalid("the URL is not valid: use the form https://HOST[:PORT]/PATH, or http://")
