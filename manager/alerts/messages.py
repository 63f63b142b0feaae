"""The bodies of webhook requests, and emails. Pure."""

from __future__ import annotations

import email.charset
import email.header
import email.message
import email.policy
import email.utils
import html
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from swarmpy.model.alerts.issues import ClusterIssue, Severity
from swarmpy.model.alerts.mail import parse_sender
from swarmpy.model.alerts.receivers import Alert, AlertReceiver, ReceiverKind
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.workload.task import sanitize_text

_MENTION: Final = re.compile(r"(?<![A-Za-z0-9])@(?=\w)|@(?=everyone|here)")
"""The start of a mention in Mattermost or Discord, which accept Slack's format but act on plain text."""
_MARKDOWN: Final = re.compile(r"\]\(|`|\*\*|__|~~|\|\||(?<!\S)[*_]\S")
"""The start of a link, an image or formatting, which Mattermost and Discord render even if told not to."""
_MAX_PLAIN_SUBJECT_LENGTH: Final = 900
"""A longer subject is encoded. An email's line has at most 998 characters, and only an encoded subject can be folded
within a word."""


@dataclass(frozen=True, slots=True)
class WebhookMessage:
    """A JSON request body, and its id, which is the same in every attempt."""

    id: str
    body: bytes


@dataclass(frozen=True, slots=True)
class MailMessage:
    """An email with its headers, and the addresses of its envelope. `id` is the same in every attempt."""

    id: str
    body: bytes
    sender: str
    recipients: tuple[str, ...]


Message = WebhookMessage | MailMessage


def alert_message(alert: Alert, receiver: AlertReceiver, cluster: Cluster) -> Message:
    """Return an alert's first undelivered message."""
    return _message(alert, "resolved" if alert.is_start_sent else "firing", receiver, cluster)


def sample_message(message_id: str, receiver: AlertReceiver, cluster: Cluster, now: float) -> Message:
    """Return the message of `swarmpy alert test`, which has the same fields as a real one."""
    issue = ClusterIssue(
        key="test",
        severity=Severity.WARNING.value,
        kind="cluster",
        object_id=cluster.id,
        name=cluster.spec.name,
        summary=f"alerts from this cluster reach this {'address' if receiver.recipients else 'webhook'}",
        condition="test",
    )
    return _message(Alert(id=message_id, receiver_id="", issue=issue, started_at=now), "test", receiver, cluster)


def _message(alert: Alert, status: str, receiver: AlertReceiver, cluster: Cluster) -> Message:
    message_id = f"{alert.id}-{status}"
    if receiver.kind is ReceiverKind.EMAIL:
        return _mail(message_id, alert, status, receiver, cluster)
    render = _slack_document if receiver.kind is ReceiverKind.SLACK else _json_document
    return WebhookMessage(message_id, msgspec.json.encode(render(message_id, alert, status, cluster)))


def _json_document(message_id: str, alert: Alert, status: str, cluster: Cluster) -> dict[str, Any]:
    issue = alert.issue.as_document()
    del issue["since"], issue["muted_until"]
    return {
        "id": message_id,
        "alert_id": alert.id,
        "status": status,
        "cluster_id": cluster.id,
        "cluster_name": cluster.spec.name,
        **issue,
        "started_at": _timestamp(alert.started_at),
        "ended_at": _timestamp(alert.ended_at) if status == "resolved" else None,
    }


def _lines(message_id: str, alert: Alert, status: str, cluster: Cluster, quote: Callable[[str], str]) -> list[str]:
    """Return the lines of a human-readable alert.

    `quote` is applied to the cause, which may contain a task's output.
    """
    issue = alert.issue
    lines = [f"[{(issue.severity if status == 'firing' else status).upper()}] {issue.summary}"]
    if status == "firing":
        lines.append(f"Cause: {quote(issue.cause)}")
        if issue.services:
            lines.append(f"Affects: {issue.services_text}")
        lines.append(f"Fix: {issue.fix}")
    return [*lines, f"cluster {cluster.spec.name}, {_timestamp(_time_of(alert, status))}, message {message_id}"]


def _mail(message_id: str, alert: Alert, status: str, receiver: AlertReceiver, cluster: Cluster) -> MailMessage:
    """Return a plain-text email in 7-bit ASCII. A test message goes to all recipients, and a real alert to only one."""
    lines, (name, sender) = _lines(message_id, alert, status, cluster, str), parse_sender(receiver.sender)
    recipients = (alert.recipient,) if alert.recipient else receiver.recipients
    subject, domain = sanitize_text(lines[0]), sender.partition("@")[2]
    # Mail programs decode "=?...?=" in a header, so such text is encoded too. `EmailMessage` would decode it itself.
    is_plain = subject.isascii() and "=?" not in subject and len(subject) <= _MAX_PLAIN_SUBJECT_LENGTH
    mail = email.message.Message(email.policy.compat32.clone(linesep="\r\n"))
    mail["From"] = email.utils.formataddr((name, sender))
    mail["To"] = ", ".join(recipients)
    mail["Subject"] = email.header.Header(subject, "us-ascii" if is_plain else "utf-8", header_name="Subject").encode()
    mail["Date"] = email.utils.format_datetime(datetime.fromtimestamp(_time_of(alert, status), UTC))
    mail["Message-ID"] = f"<{message_id}@{domain}>"
    if status == "resolved":
        mail["In-Reply-To"] = mail["References"] = f"<{alert.id}-firing@{domain}>"
    mail["Auto-Submitted"] = "auto-generated"  # asks for no out-of-office replies
    charset = email.charset.Charset("utf-8")
    charset.body_encoding = email.charset.QP
    mail.set_payload("\n\n".join(lines) + "\n", charset)
    return MailMessage(message_id, mail.as_bytes(), sender, recipients)


def _slack_document(message_id: str, alert: Alert, status: str, cluster: Cluster) -> dict[str, Any]:
    lines = _lines(message_id, alert, status, cluster, _without_markup)
    # Slack reads <...> as a mention or link even with formatting off, and requires &, < and > to be escaped.
    text = html.escape(_MENTION.sub("@\N{ZERO WIDTH SPACE}", "\n".join(lines)), quote=False)
    return {"text": text, "mrkdwn": False, "parse": "none", "unfurl_links": False, "unfurl_media": False}


def _without_markup(text: str) -> str:
    """Return a line that may quote a task's output, as a code span if it would otherwise be read as Markdown."""
    return "`" + text.replace("`", "'") + "`" if _MARKDOWN.search(text) else text


def _time_of(alert: Alert, status: str) -> float:
    return alert.ended_at if status == "resolved" else alert.started_at


def _timestamp(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
