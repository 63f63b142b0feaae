"""`swarmpy alert`: the cluster's current issues, the receivers that are notified of them, and mutes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.flags.exit_code import exit_code_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import json_option, list_options, show_json, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.alerts.issues import ClusterIssue, Severity
from swarmpy.model.alerts.mail import MAX_CREDENTIAL_BYTES
from swarmpy.model.alerts.receivers import (
    MAX_QUEUED_MESSAGES,
    MAX_URL_LENGTH,
    AlertMute,
    MuteKind,
    ReceiverKind,
    ReceiverStatus,
)
from swarmpy.model.validate.alerts import MAX_CA_BYTES, MAX_HEADER_LENGTH, MAX_HEADERS
from swarmpy.parsing.data import read_data, read_data_file
from swarmpy.util.units import human_duration, parse_lifetime_s

if TYPE_CHECKING:
    from swarmpy.client import Client

Command = TypeVar("Command", bound=Callable[..., Any])

COLUMNS: Final = {
    "NAME": "Name",
    "TYPE": "Type",
    "FIRING": "Firing",
    "QUEUED": "Queued",
    "LAST SUCCESS": "LastSuccess",
    "ERROR": "Error",
}
OPTION_COLUMNS: Final = {"TO": "Recipients", "STACKS": "Stacks", "SEVERITIES": "Severities", "HEADERS": "Headers"}
"""Columns that are shown only if a receiver has a value for them."""
MUTE_COLUMNS: Final = {"TYPE": "Type", "NAME": "Name", "ENDS": "Ends", "BY": "CreatedBy", "COMMENT": "Comment"}


@click.group(cls=CommandGroup, synonyms={"create": "add"})
def alert() -> None:
    """Send alerts to webhooks or by email when something goes wrong."""


@alert.command()
@click.option("--webhook", metavar="URL|@FILE|-", help="Post a message to this URL when a problem starts and ends.")
@click.option(
    "--format", "format_", type=click.Choice(["json", "slack"]), help="The webhook's message format (default: json)."
)
@click.option("--email", "recipients", multiple=True, metavar="ADDRESS", help="Send the messages to this address.")
@click.option(
    "--smtp",
    metavar="HOST[:PORT]",
    help="The mail server (default port: 587). Prefix smtps:// for TLS without STARTTLS on a port other than 465, "
    "or smtp+plain:// for no TLS.",
)
@click.option("--smtp-user", default="", metavar="NAME", help="Log in to the mail server as this user.")
@click.option("--smtp-password", metavar="PASSWORD|@FILE|-", help="The password of --smtp-user.")
@click.option("--from", "sender", default="", metavar="ADDRESS", help="The emails' sender (default: --smtp-user).")
@click.option("--heartbeat", metavar="URL|@FILE|-", help="Request this URL every minute while there is a quorum.")
@click.option("--name", default="", metavar="NAME", help="Name the receiver (default: its type).")
@click.option(
    "--stack", "stacks", multiple=True, metavar="NAME", help="Send only this stack's alerts; shop-* is a prefix."
)
@click.option(
    "--severity",
    "severities",
    multiple=True,
    type=click.Choice([severity.value for severity in Severity]),
    help="Send only alerts of this severity.",
)
@click.option(
    "--header", "headers", multiple=True, metavar="'NAME: VALUE'|@FILE|-", help="Add a header to each request."
)
@click.option("--ca-file", metavar="FILE", help="Trust the CA certificates in this file instead of the system's.")
@click.pass_obj
def add(
    session: Session,
    *,
    webhook: str | None,
    format_: str | None,
    recipients: Sequence[str],
    smtp: str | None,
    smtp_user: str,
    smtp_password: str | None,
    sender: str,
    heartbeat: str | None,
    name: str,
    stacks: Sequence[str],
    severities: Sequence[str],
    headers: Sequence[str],
    ca_file: str | None,
) -> None:
    """Add a webhook, email addresses or a heartbeat URL as a receiver, and print its name.

    The URL, the headers and the password are stored like secrets. To keep them out of the shell's history, read them
    from a file with @FILE or from standard input with -. --email, --stack, --severity and --header can be repeated.
    """
    if [webhook is not None, bool(recipients), heartbeat is not None].count(True) != 1:
        raise usage_error("specify one of --webhook, --email and --heartbeat")
    if webhook is None and format_:
        raise usage_error("--format applies only to --webhook")
    if recipients and (not smtp or headers):
        raise usage_error("--email needs a mail server in --smtp, and takes no --header")
    if not recipients and (smtp or smtp_user or smtp_password or sender):
        raise usage_error("--smtp, --smtp-user, --smtp-password and --from apply only to --email")
    kind = ReceiverKind(format_ or "json") if heartbeat is None else ReceiverKind.HEARTBEAT
    if (webhook, heartbeat, smtp, smtp_password, *headers).count("-") > 1:
        raise usage_error("only one option can read standard input: use @FILE for the others")
    url = _read_secret(session, webhook or heartbeat or smtp or "", 2 * MAX_URL_LENGTH)
    password = _read_secret(session, smtp_password or "", 2 * MAX_CREDENTIAL_BYTES)
    parsed, ca_pem = _read_headers(session, headers), "" if ca_file is None else _read_ca(Path(ca_file))

    async def work(client: Client) -> str:
        common: dict[str, Any] = {"name": name, "stacks": stacks, "severities": severities, "ca_pem": ca_pem}
        if not recipients:
            return await client.alerts.add(url, kind, headers=parsed, **common)
        to = [address.strip() for text in recipients for address in text.split(",")]
        return await client.alerts.add_email(url, to, sender=sender, username=smtp_user, password=password, **common)

    session.echo(session.run(work))


@alert.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List the receivers and their delivery status."""
    rows = [_row(receiver, session.now()) for receiver in session.run(lambda client: client.alerts.list())]
    used = {header: key for header, key in OPTION_COLUMNS.items() if any(row[key] for row in rows)}
    show_list(session, COLUMNS | used, rows, format_=format_, quiet=quiet, key="Name")


@alert.command()
@click.argument("refs", metavar="NAME...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, refs: Sequence[str]) -> int:
    """Remove receivers, with their undelivered messages."""
    return apply_to_each(session, refs, lambda client, ref: client.alerts.remove(ref))


@alert.command("test")
@click.argument("refs", metavar="NAME...", nargs=-1, required=True)
@click.pass_obj
def send_test(session: Session, refs: Sequence[str]) -> int:
    """Send a test message to receivers, and show their replies on standard error."""

    async def work(client: Client, ref: str) -> None:
        if reply := await client.alerts.test(ref):
            session.warn(f"{ref} replied with {reply}")

    return apply_to_each(session, refs, work)


def _target_options(command: Command) -> Command:
    for decorate in (
        click.option("--all", "everything", is_flag=True, help="The whole cluster."),
        click.option("--service", metavar="NAME", help="A service."),
        click.option("--stack", metavar="NAME", help="The services of a stack."),
        click.option("--node", metavar="NAME", help="A node, and the services that wait for it."),
    ):
        command = decorate(command)
    return command


@alert.command()
@_target_options
@click.option("--for", "duration", required=True, metavar="DURATION", help="How long, such as 2h or 3d; at most 30d.")
@click.option("--comment", default="", metavar="TEXT", help="Say why, for `alert mutes`.")
@click.pass_obj
def mute(session: Session, /, duration: str, comment: str, **target: Any) -> None:
    """Start no alerts for a while, such as during maintenance.

    Whatever is still wrong when the mute ends is sent then. Muting the same object again replaces its mute.
    """
    kind, name = _mute_target(**target)
    duration_s = parse_lifetime_s(duration)
    created = session.run(lambda client: client.alerts.mute(kind, name, duration_s, comment=comment))
    session.echo(f"{_describe_target(kind, created.name)} is muted until {format_timestamp(created.expires_at)}")


@alert.command()
@_target_options
@click.pass_obj
def unmute(session: Session, /, **target: Any) -> None:
    """End a mute early, and send whatever is still wrong."""
    kind, name = _mute_target(**target)
    session.run(lambda client: client.alerts.unmute(kind, name))
    session.echo(f"{_describe_target(kind, name)} is no longer muted")


@alert.command()
@list_options
@click.pass_obj
def mutes(session: Session, format_: str, quiet: bool) -> None:
    """List the mutes that are in effect."""
    rows = [_mute_row(mute, session.now()) for mute in session.run(lambda client: client.alerts.mutes())]
    show_list(session, MUTE_COLUMNS, rows, format_=format_, quiet=quiet)


@alert.command()
@exit_code_option("there is an issue that is not muted")
@json_option
@click.pass_obj
def issues(session: Session, exit_code: bool, as_json: bool) -> int:
    """Show what is wrong right now, with causes and fixes."""
    found = session.run(lambda client: client.cluster.issues())
    if as_json:
        show_json(session, *(issue.as_document() for issue in found))
    else:
        session.echo("\n\n".join(_format_issue(issue, session.now()) for issue in found) or "No issues.")
    return int(exit_code and any(not issue.muted_until for issue in found))


def _format_issue(issue: ClusterIssue, now: float) -> str:
    muted = f" (muted; that ends {_format_end(issue.muted_until, now)})" if issue.muted_until else ""
    affects = f"\n         It affects {issue.services_text}" if issue.services else ""
    return f"{issue.severity.upper()}: {issue.summary}{muted}\n  Cause: {issue.cause}{affects}\n  Fix:   {issue.fix}"


def _format_end(at: float, now: float) -> str:
    return f"in {human_duration(max(0.0, at - now)).lower()}"


def _mute_target(node: str | None, stack: str | None, service: str | None, everything: bool) -> tuple[MuteKind, str]:
    names = {
        MuteKind.NODE: node,
        MuteKind.STACK: stack,
        MuteKind.SERVICE: service,
        MuteKind.CLUSTER: "" if everything else None,
    }
    given = [(kind, name) for kind, name in names.items() if name is not None]
    if len(given) != 1:
        raise usage_error("specify one of --node, --stack, --service and --all")
    return given[0]


def _describe_target(kind: MuteKind, name: str) -> str:
    return f"{kind} {name}" if name else "the cluster"


def _read_headers(session: Session, values: Sequence[str]) -> dict[str, str]:
    """Parse `--header` options. A file has one header on each line."""
    headers: dict[str, str] = {}
    for text in values:
        lines = _read_secret(session, text, 2 * MAX_HEADERS * MAX_HEADER_LENGTH).splitlines()
        for line in [line for line in lines if line.strip()] or [""]:
            name, separator, value = line.partition(":")
            if not separator or name in headers:
                raise usage_error("--header needs the form 'NAME: VALUE', and each name only once")
            headers[name] = value.strip()
    return headers


def _read_ca(path: Path) -> str:
    if not (text := read_data_file(path, MAX_CA_BYTES).decode(errors="replace").strip()):
        raise usage_error(f"--ca-file: {path} is empty")
    return text


def _read_secret(session: Session, value: str, limit_bytes: int) -> str:
    if value == "-":
        # Keep the text stream in a variable: if it were garbage-collected, it would close its `buffer`.
        standard_input = session.stdin()
        data = read_data(standard_input.buffer, "standard input", limit_bytes)
    elif value.startswith("@"):
        data = read_data_file(Path(value[1:]), limit_bytes)
    else:
        return value
    return data.decode(errors="replace").strip()


def _row(receiver: ReceiverStatus, now: float) -> dict[str, Any]:
    return {
        "ID": receiver.id,
        "Name": receiver.name,
        "Type": receiver.kind,
        "Firing": str(receiver.firing),
        "Queued": f"{receiver.queued}{' (full)' if receiver.queued >= MAX_QUEUED_MESSAGES else ''}",
        "LastSuccess": format_ago(receiver.last_success_at, now) if receiver.last_success_at else "",
        "Error": receiver.last_error,
        "CreatedAt": format_ago(receiver.created_at, now),
        "Recipients": ",".join(receiver.recipients),
        "Stacks": ",".join(receiver.stacks),
        "Severities": ",".join(receiver.severities),
        "Headers": ", ".join(f"{name}: <hidden>" for name in receiver.header_names),
        "PrivateCA": receiver.has_ca,
    }


def _mute_row(mute: AlertMute, now: float) -> dict[str, Any]:
    return {
        "ID": mute.id,
        "Type": mute.kind.value,
        "Name": mute.name,
        "Ends": _format_end(mute.expires_at, now),
        "EndsAt": format_timestamp(mute.expires_at),
        "CreatedBy": mute.created_by,
        "Comment": mute.comment,
    }
