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
from swarmpy.model.backup_target import TargetCredentials

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"NAME": "Name", "URL": "URL", "ACCESS": "Access", "CREATED": "CreatedAt"}
_READ_ONLY_FLAG: Final = Flag("read-only", "", "Only restore from the target; make and delete no backups there")
ADD_FLAGS: Final = (
    *CREDENTIAL_FLAGS,
    RECOVERY_KEY_FLAG,
    _READ_ONLY_FLAG,
    Flag("quiet", "", "Only print the recovery key", short="q"),
)
UPDATE_FLAGS: Final = (
    Flag("url", "URL", "New location of the target"),
    Flag("credentials", "", "Replace the credentials with those in the environment"),
    *CREDENTIAL_FLAGS,
    _READ_ONLY_FLAG,
    Flag("writable", "", "Make backups in the target again"),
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
    is_read_only = flags.enabled("read-only")
    if is_read_only and key_file is None:
        raise usage_error("--read-only is for existing backups: give their key with --recovery-key-file")
    given = "" if key_file is None else read_recovery_key(session, key_file)
    key = session.run(
        lambda client: client.backups.add_target(name, url, credentials, recovery_key=given, read_only=is_read_only)
    )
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
    if flags.enabled("read-only") and flags.enabled("writable"):
        raise usage_error("specify either --read-only or --writable")
    url = flags.text("url") or ""
    read_only = True if flags.enabled("read-only") else False if flags.enabled("writable") else None

    async def work(client: Client) -> None:
        stored = next((one.url for one in await client.backups.targets() if one.name == ref), "/")
        credentials = read_credentials(url or stored, flags, session.environ if flags.enabled("credentials") else {})
        if flags.enabled("credentials") and credentials == TargetCredentials():
            raise usage_error("the environment has no credentials for this target: see `swarmpy backup target add -h`")
        await client.backups.update_target(ref, url=url, credentials=credentials, read_only=read_only)

    session.run(work)
    session.echo(ref)


@target.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List the targets. The first is the default for services."""
    rows = [
        {
            "ID": one.id,
            "Name": one.name,
            "URL": one.url,
            "Access": "read-only" if one.is_read_only else "writable",
            "CreatedAt": format_ago(one.created_at, session.now()),
        }
        for one in session.run(lambda client: client.backups.targets())
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


@target.command()
@click.option("-f", "--force", is_flag=True, help="Remove a target even if services are backed up to it.")
@click.argument("refs", metavar="NAME...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, force: bool, refs: Sequence[str]) -> int:
    """Remove targets from the swarm. Their backups are kept, and can be read with the recovery key."""
    return apply_to_each(session, refs, lambda client, ref: client.backups.remove_target(ref, force=force))
