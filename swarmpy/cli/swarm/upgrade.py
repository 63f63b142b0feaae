"""`swarmpy swarm upgrade`: starts, follows and controls an upgrade, which the managers execute."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import yes_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.node.hosts import assemble_archive
from swarmpy.cli.output.formats import json_option, show_json, show_list
from swarmpy.cli.polling import ProgressFollower, continuing_note
from swarmpy.cli.session import Session
from swarmpy.cli.swarm.snapshot import save_snapshot
from swarmpy.cli.swarm.unlock import read_unlock_key
from swarmpy.cli.swarm.upgrade_notice import confirm_resets
from swarmpy.client.contexts import ContextStore
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.node import Capability
from swarmpy.model.cluster.upgrade import NodeUpgrade, Upgrade, UpgradeAction, UpgradeArchive, UpgradeState, UpgradeStep
from swarmpy.model.cluster.upgrade_path import explain_steps, is_upgradable
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.features import LAST_RELEASE

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.provision.archive import ReleaseArchive

UNREACHABLE_TIMEOUT_S: Final = 180.0
"""How long the command waits for its manager, which restarts too."""
COLUMNS: Final = {"NODE": "Node", "STEP": "Step", "FROM": "From", "TO": "To", "MESSAGE": "Message"}
EPILOG: Final = """\b
Examples:
  swarmpy swarm upgrade --assemble           to this CLI's release
  swarmpy swarm upgrade swarmpy-0.10.0-linux-x86_64.tar.gz
  swarmpy swarm upgrade                      show the progress
  swarmpy swarm upgrade --finalize
"""
_FILE: Final = click.Path(path_type=Path)


@click.command(epilog=EPILOG)
@click.argument("paths", nargs=-1, type=_FILE, metavar="[ARCHIVE]...")
@click.option("--assemble", is_flag=True, help="Upgrade to this CLI's release, and assemble the archives for it.")
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of following the progress.")
@click.option("--finalize", is_flag=True, help="Enable the new release's features, and give up the rollback.")
@json_option
@click.option("--resume", is_flag=True, help="Continue after a pause, and retry the nodes that were skipped.")
@click.option("--rollback", is_flag=True, help="Return every node to its previous release.")
@click.option(
    "--snapshot", type=_FILE, metavar="FILE", help="Where to save the snapshot (default: ~/.config/swarmpy/snapshots)."
)
@yes_option
@click.pass_obj
def upgrade(
    session: Session, /, paths: tuple[Path, ...], detach: bool, as_json: bool, snapshot: Path | None, **flags: bool
) -> None:
    """Upgrade all nodes to the release in ARCHIVE, or to this CLI's, without restarting tasks.

    Pass --assemble, or one archive for each architecture. The managers run the upgrade, so it continues if this command
    is interrupted. Without arguments, show the latest upgrade.
    """
    actions = [action for action in UpgradeAction if flags[action]]
    starts = bool(paths) + flags["assemble"]
    if len(actions) + starts > 1:
        raise usage_error("pass only one of ARCHIVE, --assemble, --finalize, --resume and --rollback")
    if as_json and (starts or actions):
        raise usage_error("--format applies only to the status: omit the other arguments")
    if snapshot and not starts:
        raise usage_error("--snapshot needs an ARCHIVE or --assemble")
    if starts:
        found, own_snapshot = _start(session, _releases(session, paths), snapshot, yes=flags["yes"])
    elif actions:
        if actions[0] is UpgradeAction.FINALIZE:
            _show_affected_services(session)
        found, own_snapshot = session.run(lambda client: client.upgrades.control(actions[0])), None
    else:
        _show(session, as_json=as_json)
        return
    if not detach:
        note = "The managers continue: see `swarmpy swarm upgrade`."
        if found.state is UpgradeState.UPGRADING:
            note = continuing_note("The upgrade", "swarm upgrade --rollback")
        with session.if_interrupted(note):
            found = session.run(lambda client: _follow(session, client, found))
    if found.state is UpgradeState.CANCELED:
        _remove_snapshot(session, own_snapshot)
    _report(session, found)


def _releases(session: Session, paths: Sequence[Path]) -> list[ReleaseArchive]:
    """Read the archives in `paths`, or else assemble them. Raises FAILED_PRECONDITION if the swarm is too old."""
    from swarmpy.provision.archive import read_archive

    releases = list(map(read_archive, paths))
    if not _is_first_step(releases) and (steps := session.run(_missing_steps)):
        raise precondition(steps)
    return releases or _assemble(session)


def _is_first_step(releases: Sequence[ReleaseArchive]) -> bool:
    """Return whether the archives have an earlier release, to which an older swarm may be upgraded."""
    return bool(releases) and version_key(releases[0].manifest.version) <= version_key(LAST_RELEASE)


async def _missing_steps(client: Client) -> str:
    """Return the steps that must precede an upgrade to this release, or "" if the swarm needs none."""
    nodes = await client.nodes.list()
    if is_upgradable((await client.cluster.get()).cluster.feature_level, nodes):
        return ""
    return explain_steps(nodes, await _latest_upgrade(client))


async def _latest_upgrade(client: Client) -> Upgrade | None:
    try:
        return await client.upgrades.get()
    except SwarmError as error:
        if error.code is not Code.NOT_SUPPORTED:
            raise
        return None  # managers before 0.4.0 carry out no upgrades, and their users need the steps too


def _assemble(session: Session) -> list[ReleaseArchive]:
    """Build an archive of this CLI's release for each CPU architecture among the nodes.

    Nodes that are down count too, because they may return before the upgrade ends.
    """
    import asyncio

    nodes = session.run(lambda client: client.nodes.list())
    descriptions = [node.description for node in nodes if Capability.UPGRADE in node.description.capabilities]
    architectures = sorted({description.platform.machine for description in descriptions})
    if not architectures:
        raise precondition(
            'no node runs from a release archive: follow "From pip to the archive" in docs/reference/upgrading.md'
        )
    return [asyncio.run(assemble_archive(session, architecture)) for architecture in architectures]


def _start(
    session: Session, releases: Sequence[ReleaseArchive], snapshot: Path | None, *, yes: bool
) -> tuple[Upgrade, Path | None]:
    """Start an upgrade.

    Return the upgrade and the path of the snapshot that was saved automatically. The path is None if the user chose the
    snapshot file.
    """
    archives = {
        UpgradeArchive(
            release.manifest.version, release.manifest.architecture, release.sha256, release.needed_bytes
        ): release.path
        for release in releases
    }
    last = session.run(lambda client: client.upgrades.get())
    is_new = last is None or last.has_ended
    needs_key = is_new and session.run(lambda client: client.cluster.get()).cluster.spec.autolock
    unlock_key = read_unlock_key(session) if needs_key else ""
    session.run(lambda client: client.upgrades.check(archives, unlock_key=unlock_key))
    own_snapshot = None
    if is_new:
        _show_affected_services(session)
        confirm_resets(session, yes=yes)
        nodes = session.run(lambda client: client.nodes.list())
        session.run(lambda client: client.upgrades.check_space(archives, nodes))
        if snapshot is None:
            directory = ContextStore(session.environ).snapshot_directory()
            snapshot = own_snapshot = unused_snapshot_path(directory, next(iter(archives)).version)
        save_snapshot(session, snapshot)

    async def work(client: Client) -> Upgrade:
        managers = [node.id for node in await client.nodes.list() if node.manager and node.manager.reachable]
        session.echo("Uploading to the managers.")
        return await client.upgrades.start(archives, managers, unlock_key=unlock_key)

    try:
        started = session.run(work)
    except SwarmError as error:
        # Remove the snapshot only if the managers rejected the upgrade. After a timeout, the upgrade may be running.
        if error.code is Code.FAILED_PRECONDITION:
            _remove_snapshot(session, own_snapshot)
        raise
    session.echo(f"The managers are upgrading to {started.release_version}, and continue if you press Ctrl-C.")
    return started, own_snapshot


def _remove_snapshot(session: Session, path: Path | None) -> None:
    """Remove the snapshot of an upgrade that changed nothing. The file is sensitive: it contains the swarm's keys."""
    if path is not None:
        path.unlink(missing_ok=True)
        session.echo(f"Removed {path}, since no node was changed.")


def unused_snapshot_path(directory: Path, version: str) -> Path:
    """Return an unused path for a snapshot.

    An existing file is never replaced: it may belong to another swarm, or be the old release's last snapshot.
    """
    path, number = directory / f"before-{version}.snapshot", 1
    while os.path.lexists(path):
        number += 1
        path = directory / f"before-{version}-{number}.snapshot"
    return path


async def _follow(session: Session, client: Client, found: Upgrade) -> Upgrade:
    """Print each node's steps until the upgrade has ended or needs the user."""
    follower = ProgressFollower(session, _progress(found), UNREACHABLE_TIMEOUT_S)
    while not (found.has_ended or _needs_user(found)):
        latest = await follower.poll(client.upgrades.get)
        found = latest or found
        follower.show(_progress(found))
    return found


def _progress(found: Upgrade) -> dict[str, str]:
    """Return progress lines: each node's step, in upgrade order, and then the reason why each waiting node waits."""
    steps = {node.node_id: f"{node.name}: {node.step}" for node in sorted(found.nodes, key=lambda node: node.attempt)}
    return steps | {f"{node.node_id} waits": f"{node.name} {node.message}" for node in found.waiting}


def _needs_user(found: Upgrade) -> bool:
    return found.state is UpgradeState.UPGRADED or found.is_paused


def _report(session: Session, found: Upgrade) -> None:
    session.echo(f"Upgrade {found.summary}")
    for node in found.nodes_at(UpgradeStep.SKIPPED):
        session.warn(f"Warning: node {node.name} was skipped: {node.message}")
    failures = "".join(f"node {node.name} failed: {node.message}\n" for node in found.nodes_at(UpgradeStep.FAILED))
    if found.state is UpgradeState.CANCELED:
        raise precondition(f"{failures}The upgrade was canceled before any node was switched.")
    if found.is_paused:
        raise precondition(f"{failures}The upgrade is paused: run `swarmpy swarm upgrade` with --resume or --rollback.")
    if found.not_restored:
        session.echo(
            f"The skipped nodes may still run {found.release_version}. To retry them, run "
            "`swarmpy swarm upgrade --rollback` again."
        )
    if found.state is UpgradeState.UPGRADED:
        if found.nodes_at(UpgradeStep.SKIPPED):
            session.echo("To retry the skipped nodes, run `swarmpy swarm upgrade --resume`.")
        session.echo("Check your services, then run `swarmpy swarm upgrade --finalize`. Until then, --rollback works.")


def _show(session: Session, *, as_json: bool) -> None:
    found = session.run(_latest_upgrade)
    if as_json:
        show_json(session, _document(found))
        return
    if found is not None:
        session.echo(f"Upgrade {found.summary}\n")
        show_list(session, COLUMNS, [_row(node) for node in found.nodes], format_="table", quiet=False)
    if steps := session.run(_missing_steps):
        session.echo(f"Note: {steps}")
    elif found is None:
        session.echo("There has been no upgrade. Start one with `swarmpy swarm upgrade --assemble`.")
    elif found.state is UpgradeState.UPGRADED:
        _show_affected_services(session)


def _show_affected_services(session: Session) -> None:  # COMPAT(0.11.0)
    from swarmpy.cli.swarm.upgrade_notes import describe_affected_services

    for line in session.run(describe_affected_services):
        session.echo(line)


def _document(found: Upgrade | None) -> dict[str, Any]:
    return {
        "Version": found.release_version if found else "",
        "State": found.state if found else "none",
        "Paused": found is not None and found.is_paused,
        "StartedAt": format_timestamp(found.started_at) if found else "",
        "Nodes": [{"ID": node.node_id, **_row(node)} for node in found.nodes] if found else [],
    }


def _row(node: NodeUpgrade) -> dict[str, str]:
    return {"Node": node.name, "Step": node.step, "From": node.previous, "To": node.target, "Message": node.message}
