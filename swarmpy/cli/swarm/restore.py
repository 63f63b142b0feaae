"""`swarmpy swarm restore`: rebuilds a swarm from a backup target."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.backup.credentials import CREDENTIAL_FLAGS, RECOVERY_KEY_FLAG, read_credentials, read_recovery_key
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.node.hosts import archive_option
from swarmpy.cli.session import Session
from swarmpy.cli.swarm.restore_destination import DESTINATION_FLAGS, RestoreDestination, open_destination
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.storage.backup_target import Ownership, TargetAccess, check_credentials

if TYPE_CHECKING:
    from swarmpy.client import Client

_VOLUME_FLAGS: Final = (
    Flag("volumes", "", "The same as `volume restore --lost`"),
    Flag("yes", "", "With --volumes, do not prompt for confirmation", short="y"),
    Flag("at", "TIME", "Use the last backups before this time (RFC 3339), or this long ago, such as 2h"),
)
FLAGS: Final = (
    *_VOLUME_FLAGS,
    Flag("read-only", "", "Restore a copy for a drill: no outbound access, schedules, backups, alerts or new context"),
    Flag("backup", "ID", "Use this backup of the swarm's state"),
    RECOVERY_KEY_FLAG,
    *CREDENTIAL_FLAGS,
    *DESTINATION_FLAGS,
)


@click.command()
@add_flags(FLAGS)
@archive_option
@click.argument("url", metavar="[URL]", default="")
@click.pass_obj
def restore(session: Session, /, url: str, archives: Sequence[Path], **values: Any) -> int:
    """Rebuild a lost swarm from a backup target, with this node, or the one that --host installs, as its manager.

    URL and the credentials are those of `backup target add`. The command asks for the recovery key. Replicas with data
    wait until you have joined the other nodes and run `volume restore --lost`. For a file from `swarm snapshot save`,
    use `swarm snapshot restore`. Exits with 1 if an image that a service needs could not be restored, or if the
    target could not be taken over for new backups.
    """
    flags = FlagValues(values, FLAGS)
    at = parse_time_flag("at", text, session.now()) if (text := flags.text("at")) else 0.0
    if flags.enabled("volumes") == bool(url):
        raise usage_error("specify either the URL of a backup target or --volumes")
    if url:
        is_drill = flags.enabled("read-only")
        with open_destination(session, flags, archives, "`swarmpy swarm restore`", is_drill=is_drill) as destination:
            is_target_open = _restore_state(session, destination, url.rstrip("/"), flags, at)
            return destination.check_images() or int(not is_target_open)
    if archives or flags.any_except(flag.name for flag in _VOLUME_FLAGS):
        raise usage_error("--volumes takes only --at and --yes")
    from swarmpy.cli.volume.lost import restore_lost

    return restore_lost(session, at=at, yes=flags.enabled("yes"))


def _restore_state(session: Session, destination: RestoreDestination, url: str, flags: FlagValues, at: float) -> bool:
    """Restore the state, and return whether its backup target could be reopened."""
    from swarmpy.backup.snapshot.reader import SnapshotFile
    from swarmpy.model.cluster.cluster import Cluster

    credentials = read_credentials(url, flags, session.environ)
    check_credentials(url, credentials)
    if not flags.any("host") and session.run(lambda client: client.node.info()).cluster_id:
        raise precondition(
            "this node is part of a swarm: name an empty server with --host, or run `swarmpy swarm leave` first"
        )
    key = read_recovery_key(session, flags.text("recovery-key-file") or "-")
    access = TargetAccess(url=url, credentials=credentials, recovery_key=key)
    # Only a node can read the backup target, so install the node with default settings first. It is prepared again
    # below, once the swarm's real settings are known.
    destination.prepare(Cluster(id=""))
    chunks = destination.run(lambda client: client.node_backups.fetch_state(access, at, flags.text("backup") or ""))
    with SnapshotFile(Path("the backup"), b"".join(chunks)) as snapshot:
        destination.prepare(snapshot.header.cluster)

    async def work(client: Client) -> bool:
        restored = await destination.restore(client, lambda: chunks)
        is_target_open = await _reopen_target(session, client, access, read_only=flags.enabled("read-only"))
        await _print_next_steps(session, client, restored.node_id, destination, at=flags.text("at") or "")
        return is_target_open

    return destination.run(work)


async def _print_next_steps(
    session: Session, client: Client, own_id: str, destination: RestoreDestination, *, at: str
) -> None:
    prefix, joining = destination.command_prefix, await client.cluster.join_tokens()
    session.echo(f"\nNext, add any other nodes with `{prefix} node add`, or run one of these commands on each:\n")
    for role, token in (("manager", joining.tokens.manager), ("worker", joining.tokens.worker)):
        session.echo(f"    {session.program_name} swarm join --token {token} {joining.addr}    # as a {role}")
    if labeled := [node for node in await client.nodes.list() if node.id != own_id and node.spec.labels]:
        session.echo("\nGive the new nodes the labels of those that they replace:\n")
        for node in labeled:
            options = shlex.join(f"--label-add={key}={value}" for key, value in sorted(node.spec.labels.items()))
            session.echo(f"    {prefix} node update {options} NEW_NODE    # was {node.name}")
    if not destination.is_drill and any(service.service.spec.routes for service in await client.services.list()):
        session.echo("\nIf the servers have new addresses, change the DNS records of the hosts in `swarmpy route ls`.")
    if destination.is_drill:
        session.echo(
            "\nThis copy is a drill: it runs no schedules, its tasks reach nothing outside it, and those that cannot "
            f"be confined do not start. `{prefix} swarm update --end-drill` ends that."
        )
    options = f" --at {shlex.quote(at)}" if at else ""
    session.echo(f"\nThen run `{prefix} volume restore --lost{options}`. Replicas with data wait for it.")


async def _reopen_target(session: Session, client: Client, access: TargetAccess, *, read_only: bool) -> bool:
    """Save the URL and the credentials in `access` to the restored swarm's backup target.

    The restore has just used them successfully, whereas the values in the snapshot may be outdated. Return False if
    the restored swarm could not take over the target for its new backups.
    """
    targets, is_open = await client.backups.targets(), True
    for target in targets:
        if target.url == access.url or len(targets) == 1:
            await client.backups.update_target(
                target.id,
                url=access.url,
                credentials=access.credentials,
                read_only=read_only or None,
                unset=("ca_certificate", "region"),
            )
            is_open, outcome = (True, "stays read-only") if read_only else await _take_over(client, target.name)
            session.echo(f"\nBackup target {target.name} {outcome}.")
        elif read_only:
            await client.backups.update_target(target.id, read_only=True)
        elif target.ownership is not Ownership.FOREIGN:
            command = f"swarmpy backup target update --writable {target.name}"
            session.echo(f"\nBackup target {target.name} gets no backups until you run `{command}`.")
    return is_open


async def _take_over(client: Client, name: str) -> tuple[bool, str]:
    """Take over a backup target, and return whether that succeeded, with a message for the user.

    A failure, such as a stale lock, is not raised, because it must not stop the recovery.
    """
    try:
        await client.backups.update_target(name, take_over=True)
    except SwarmError as error:
        command = f"swarmpy backup target update --take-over {name}"
        return False, f"gets no backups until you run `{command}`: {error.message}"
    return True, "is writable again. This swarm now owns it, so the original makes no more backups there"
