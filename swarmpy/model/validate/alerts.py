"""Validation of the options of alert receivers, and of mutes."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.alerts.issues import Severity
from swarmpy.model.alerts.mail import MailServer, check_recipients, is_mail_address, parse_sender
from swarmpy.model.alerts.receivers import MuteKind, ReceiverKind
from swarmpy.model.validate.access import check_stack_patterns

MAX_HEADERS: Final = 16
MAX_HEADER_LENGTH: Final = 4096
MAX_CA_BYTES: Final = 64 * 1024
MAX_MUTE_S: Final = 30 * 86400.0
MAX_COMMENT_LENGTH: Final = 200

_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,100}")
_RESERVED_HEADERS: Final = frozenset({"connection", "content-length", "host", "idempotency-key", "transfer-encoding"})


def check_receiver_scope(kind: ReceiverKind, stacks: Sequence[str], severities: Sequence[str]) -> None:
    """Raise INVALID_ARGUMENT unless a receiver of this kind can be limited to these stacks and severities."""
    if kind is ReceiverKind.HEARTBEAT and (stacks or severities):
        raise invalid("a heartbeat receiver gets no alerts, so it cannot be limited to stacks or severities")
    check_stack_patterns("receiver", stacks)
    for severity in severities:
        if severity not in tuple(Severity):
            raise invalid(f"unknown severity {severity[:80]!r}: use {' or '.join(Severity)}")


def check_email_options(server: MailServer, recipients: Sequence[str], sender: str, headers: Mapping[str, str]) -> None:
    """Raise INVALID_ARGUMENT unless these options are valid for an email receiver.

    If `sender` is empty, the SMTP user name is the sender.
    """
    if headers:
        raise invalid("headers apply only to webhooks and heartbeats: leave them out")
    if not sender and not is_mail_address(server.username):
        raise invalid("the emails need a sender: give an address with --from")
    parse_sender(sender or server.username)
    check_recipients(recipients)


def check_headers(headers: Mapping[str, str]) -> None:
    """Raise INVALID_ARGUMENT unless the headers can be sent. The error quotes no value, nor a malformed name."""
    if len(headers) > MAX_HEADERS:
        raise invalid(f"{len(headers)} headers are too many: a receiver has at most {MAX_HEADERS}")
    names = [name.lower() for name in headers]
    for name, value in headers.items():
        if not _HEADER_NAME.fullmatch(name):
            raise invalid("a header's name is not valid: use 1 to 100 letters, digits and `_.-`")
        if name.lower() in _RESERVED_HEADERS:
            raise invalid(f"the header {name} is set by the manager: remove it")
        if names.count(name.lower()) > 1:
            raise invalid(f"the header {name} is given twice: join its values with a comma")
        if not 0 < len(value) <= MAX_HEADER_LENGTH or not value.isascii() or not value.isprintable():
            raise invalid(f"the header {name} needs a value of 1 to {MAX_HEADER_LENGTH} printable ASCII characters")


def parse_mute_kind(kind: str, name: str) -> MuteKind:
    """Return the kind of a mute. Raises INVALID_ARGUMENT if it is unknown, or if `name` does not fit it."""
    if kind not in tuple(MuteKind):
        raise invalid(f"unknown kind of mute: use one of {', '.join(MuteKind)}")
    if kind == MuteKind.CLUSTER and name:
        raise invalid("a mute of the whole cluster takes no name")
    if kind != MuteKind.CLUSTER and not name:
        raise invalid(f"the name of the {kind} is empty")
    return MuteKind(kind)


def check_mute(duration_s: float, comment: str) -> None:
    """Raise INVALID_ARGUMENT unless a mute can have this duration and comment."""
    if not 1 <= duration_s <= MAX_MUTE_S:
        raise invalid("a mute must last between a second and 30 days: use a duration such as 2h")
    if len(comment) > MAX_COMMENT_LENGTH or not comment.isprintable():
        raise invalid(f"the comment must be one line of at most {MAX_COMMENT_LENGTH} characters")
