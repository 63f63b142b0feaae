"""`swarmpy backup target`: the places where backups are stored."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.backup.credentials import CREDENTIAL_FLAGS, RECOVERY_KEY_FLAG, read_credentials, read_recovery_key
from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.model.spec.backup_policy import format_keep
from swarmpy.model.storage.backup_target import Ownership, TargetCredentials
from swarmpy.parsing.backup import parse_keep_s

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"NAME": "Name", "URL": "URL", "ACCESS": "Access", "CREATED": "CreatedAt", "OWNER": "Owner"}
_READ_ONLY_FLAG: Final = Flag("read-only", "", "Only restore from the target; make and delete no backups there")
_OWNER_FLAGS: Final = (
    Flag("take-over", "", "Make this swarm the target's owner, which ends the other swarm's backups there"),
    Flag("keep-state", "DURATION|forever", "How long to keep the swarm's state, at least (default: 30d)"),
)
_UNSET_FIELDS: Final = {"no-ca-file": "ca_certificate", "no-region": "region"}
ADD_FLAGS: Final = (
    *CREDENTIAL_FLAGS,
    RECOVERY_KEY_FLAG,
    _READ_ONLY_FLAG,
    *_OWNER_FLAGS,
    Flag("quiet", "", "Only print the recovery key", short="q"),
)
UPDATE_FLAGS: Final = (
    Flag("url", "URL", "New location of the target"),
    Flag("credentials", "", "Replace the credentials with those in the environment"),
    *CREDENTIAL_FLAGS,
    Flag("no-ca-file", "", "Remove the CA certificate, and trust the system's CAs", alias="no-ca-cert"),
    Flag("no-region", "", "Remove the S3 region, and ask the server for it"),
    _READ_ONLY_FLAG,
    Flag("writable", "", "Make backups in the target again"),
    *_OWNER_FLAGS,
)


@click.group(cls=CommandGroup, synonyms={"create": "add"})
def target() -> None:
    """Manage the places where backups are stored."""


@target.command()
@add_flags(ADD_FLAGS)
@click.argument("name", metavar="NAME")
@click.argument("url", metavar="URL")
@click.pass_obj
def add(session: Session, /, name: str, url: str, **values: Any) -> None:
    """Add a target, and print its recovery key, once.

    URL is s3://HOST/BUCKET[/PATH], sftp://USER@HOST/PATH, rest://HOST[/PATH], or a directory that every node mounts.
    Write s3+http:// or rest+http:// for a server without TLS.

    Credentials are read from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_DEFAULT_REGION, or from
    RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD. They are stored like a secret.
    """
    flags = FlagValues(values, ADD_FLAGS)
    credentials, key_file = read_credentials(url, flags, session.environ), flags.text("recovery-key-file")
    read_only, keep_s = _read_only(flags, "take-over"), flags.parse("keep-state", parse_keep_s)
    if read_only is not None and key_file is None:
        flag = "--read-only" if read_only else "--take-over"
        raise usage_error(f"{flag} is for existing backups: give their key with --recovery-key-file")
    given = "" if key_file is None else read_recovery_key(session, key_file)

    async def work(client: Client) -> str:
        key = await client.backups.add_target(
            name,
            url,
            credentials,
            recovery_key=given,
            read_only=bool(read_only),
            take_over=flags.enabled("take-over"),
            state_keep_s=keep_s,
        )
        for added in await client.backups.targets() if given and not read_only else ():
            if added.name == name and added.is_read_only:
                session.warn(
                    f"Warning: backup target {name} belongs to {added.owner_label}, so it was added read-only. If "
                    f"this swarm replaces that one, run `swarmpy backup target update --take-over {name}`."
                )
        return key

    key = session.run(work)
    if given or flags.enabled("quiet"):
        session.echo(name if given else key)
        return
    session.echo(
        f"Added backup target {name}. Its recovery key is:\n\n    {key}\n\n"
        "Store the key outside the swarm, such as in a password manager. It is not shown\n"
        "again, and once the swarm is lost, no backup can be read without it."
    )


@target.command()
@add_flags(UPDATE_FLAGS)
@click.argument("ref", metavar="NAME")
@click.pass_obj
def update(session: Session, /, ref: str, **values: Any) -> None:
    """Change a target's URL, credentials or access. The recovery key stays the same."""
    flags = FlagValues(values, UPDATE_FLAGS)
    url, read_only = flags.text("url") or "", _read_only(flags, "writable", "take-over")
    keep_s = flags.parse("keep-state", parse_keep_s)
    unset = [field for flag, field in _UNSET_FIELDS.items() if flags.enabled(flag)]

    async def work(client: Client) -> None:
        stored = next((target.url for target in await client.backups.targets() if target.name == ref), "/")
        credentials = read_credentials(url or stored, flags, session.environ if flags.enabled("credentials") else {})
        if flags.enabled("credentials") and credentials == TargetCredentials():
            raise usage_error(
                "the environment has no credentials for this target: set the environment variables listed in "
                "`swarmpy backup target add -h`"
            )
        await client.backups.update_target(
            ref,
            url=url,
            credentials=credentials,
            read_only=read_only,
            take_over=flags.enabled("take-over"),
            state_keep_s=keep_s,
            unset=unset,
        )

    session.run(work)
    session.echo(ref)


def _read_only(flags: FlagValues, *opposites: str) -> bool | None:
    """Return whether the flags make the target read-only; None if neither `--read-only` nor `opposites` are set."""
    opposite = next(filter(flags.enabled, opposites), None)
    if opposite and flags.enabled("read-only"):
        raise usage_error(f"specify either --read-only or --{opposite}")
    return flags.enabled("read-only") or (False if opposite else None)


@target.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List the targets. The first is the default for services."""
    rows = [
        {
            "ID": target.id,
            "Name": target.name,
            "URL": target.url,
            "Access": "read-only" if target.is_read_only else "writable",
            "CreatedAt": format_ago(target.created_at, session.now()),
            "Owner": "" if target.ownership is Ownership.OWN else target.owner_label,
            "KeepState": "" if target.state_keep_s is None else format_keep(target.state_keep_s),
        }
        for target in session.run(lambda client: client.backups.targets())
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


@target.command()
@click.option("-f", "--force", is_flag=True, help="Remove a target even if services are backed up to it.")
@click.argument("refs", metavar="NAME...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, force: bool, refs: Sequence[str]) -> int:
    """Remove targets from the swarm. Their backups are kept, and can be read with the recovery key."""
    return apply_to_each(session, refs, lambda client, ref: client.backups.remove_target(ref, force=force))
