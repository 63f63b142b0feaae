"""`swarmpy volume restore --lost`: starts the restores of lost nodes' volumes in a safe order, and follows them.

The members of a cluster such as etcd are backed up one after another, so later backups have more commits. If the two
members with the oldest backups started first in a cluster of three, they would elect a leader that lacks commits which
the third has applied. So a majority of the members, those with the newest backups, is restored first. The remaining
members are restored once that majority is ready.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from swarmpy.cli.confirmation import confirm_replacement
from swarmpy.cli.session import Session
from swarmpy.cli.volume.effects import may_have
from swarmpy.cli.volume.transfers import announce, follow
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Capability
from swarmpy.model.storage.backup import LostData
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.util.aio.cancellation import run_all

if TYPE_CHECKING:
    from swarmpy.client import Client


def restore_lost(session: Session, *, at: float, yes: bool) -> int:
    """List the data on nodes that are down, ask for confirmation, and recover the data. Return the exit status."""
    lost = session.run(lambda client: client.backups.lost_data())
    if not lost:
        session.echo("No replica has its data on a node that is down.")
        return 0
    summary = "\n".join(map(_describe, lost))
    warning = f"{summary}\nA restore discards the writes since its backup, even if the node returns."
    if yes or not (session.is_interactive or session.run(lambda client: _replaces_data(client, lost))):
        session.echo(summary)
    elif not confirm_replacement(session, warning, "", yes=False):
        return 1
    errors = session.run(lambda client: VolumeRecovery(session, client, lost, at).run())
    for message in errors:
        session.warn(f"Error: {message}")
    nodes = () if errors else session.run(lambda client: client.nodes.list())
    if down := [node for node in nodes if node.is_down]:  # suggest IDs: names may be ambiguous
        managers = " ".join(node.id for node in down if node.manager is not None)
        demote = f"{session.command_prefix} node demote {managers} && " if managers else ""
        remove = f"{session.command_prefix} node rm {' '.join(node.id for node in down)}"
        session.echo(f"\nTo remove the nodes that are down: {demote}{remove}")
    return 1 if errors else 0


async def _replaces_data(client: Client, lost: Sequence[LostData]) -> bool:
    """Return whether a node that is up has a volume with the name of one that is to be restored."""
    volumes = {loss.source for loss in lost if loss.has_backups and not loss.node_id}
    for node in await client.nodes.list():
        for volume in volumes if not node.is_down and Capability.CONTAINER in node.description.capabilities else ():
            if await may_have(client, node.id, volume):
                return True
    return False


def _describe(lost: LostData) -> str:
    if lost.node_id:
        action = f"use the data on node {lost.node_name}, which has rejoined"
    elif lost.running_member:
        action = f"not restored, since {lost.running_member} runs, and may have later writes"
    elif lost.backup and not lost.has_backups:
        action = "not restored, since a directory is restored only by name"
    else:
        action = "restore from its backup" if lost.has_backups else "no backup"
    return f"{lost.source} ({lost.replica}, was on node {lost.old_node_name}): {action}"


def held_back(backup_times: Mapping[str, float], replicas: int) -> list[str]:
    """Return the replicas to restore later, so that the replicas with the newest backups form a majority first.

    `backup_times` has the backup time of each replica that is to be restored. `replicas` is the total count.
    """
    needed = replicas // 2 + 1 - max(0, replicas - len(backup_times))
    return sorted(backup_times, key=backup_times.__getitem__, reverse=True)[needed:] if needed > 0 else []


class VolumeRecovery:
    """Recovers the volumes of lost nodes. `at` is the Unix time of the data to restore, or 0 for the latest."""

    def __init__(self, session: Session, client: Client, lost: Sequence[LostData], at: float) -> None:
        self._session, self._client, self._lost, self._at = session, client, lost, at
        self._errors: list[str] = []
        self._volumes: dict[str, list[str]] = {}
        self._started: set[str] = set()
        for loss in (loss for loss in lost if not loss.node_id):
            restore = f"`{session.command_prefix} volume restore {loss.backup or loss.source}`"
            abandon = f"`{session.command_prefix} service abandon-data {loss.replica}`"
            if loss.has_backups:
                self._volumes.setdefault(loss.replica, []).append(loss.backup or loss.source)
            elif loss.running_member:
                fix = f"if it gets its data from the other replicas, run {abandon}; otherwise, {restore}"
                self._errors.append(f"{loss.replica} was not restored: {fix}")
            elif loss.backup:
                self._errors.append(f"{loss.replica} waits for directory {loss.source}: {restore} restores it")
            else:
                self._errors.append(f"{loss.source} has no backup: {abandon} starts without it")

    async def run(self) -> list[str]:
        """Recover all lost volumes, and return the error messages. One failure does not stop the other restores."""
        for node_id in sorted({loss.node_id for loss in self._lost} - {""}):
            await self._client.backups.adopt(node_id)
        remaining = list(self._volumes)
        while remaining:
            by_service: dict[str, list[str]] = {}
            for replica in remaining:
                by_service.setdefault(replica.rpartition(".")[0], []).append(replica)
            refused: dict[str, str] = {}
            await run_all(self._restore_service(service, replicas, refused) for service, replicas in by_service.items())
            if len(refused) == len(remaining):
                return [*refused.values(), *self._errors]
            remaining = sorted(refused)  # retry: a constraint may depend on a service that has started meanwhile
        return self._errors

    async def _restore_service(self, service: str, replicas: Sequence[str], refused: dict[str, str]) -> None:
        """Restore a service's replicas. If a replica's restore cannot start, record the error message in `refused`."""
        try:
            later = await self._held_back(service, replicas)
        except SwarmError as error:
            refused.update(dict.fromkeys(replicas, error.message))
            return
        for batch in ([replica for replica in replicas if replica not in later], later):
            transfers = []
            for replica in batch:
                # Skip volumes whose restore has started: a restore includes the volumes of all services that must run
                # on the same node.
                if not (volumes := [volume for volume in self._volumes[replica] if volume not in self._started]):
                    continue
                try:
                    transfers.append(await self._client.backups.restore(volumes, at=self._at))
                    self._started.update(transfers[-1].volumes, volumes)
                    announce(self._session, transfers[-1])
                except SwarmError as error:
                    refused[replica] = error.message
            with self._session.if_interrupted("Run this command again for any volumes whose restore has not started."):
                await asyncio.gather(*map(self._follow, transfers))

    async def _held_back(self, service: str, replicas: Sequence[str]) -> list[str]:
        if len(replicas) == 1:
            return []
        times = {}
        for replica in replicas:
            points = await self._client.backups.points(self._volumes[replica][0])
            trusted = (point for point in reversed(points) if not (point.shrunk_from_bytes or point.is_rejected))
            times[replica] = next((point.created_at for point in trusted if point.began_by(self._at)), 0.0)
        return held_back(times, (await self._client.services.get(service)).service.desired_replicas)

    async def _follow(self, transfer: VolumeTransfer) -> None:
        try:
            await follow(self._session, self._client, transfer)
        except SwarmError as error:
            self._errors.append(error.message)
