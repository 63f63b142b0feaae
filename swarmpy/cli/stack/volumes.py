"""The volumes that `stack rm` keeps, or deletes with `--volumes`: those with the stack's label, on every node."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.cli.confirmation import confirm
from swarmpy.cli.console import SessionConsole
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.storage.removed_volume import deletion_time
from swarmpy.model.storage.volume import is_volume_name
from swarmpy.model.workload.service import Service

if TYPE_CHECKING:
    from swarmpy.client import Client


class StackVolume(NamedTuple):
    stack: str
    node: Node
    name: str

    def __str__(self) -> str:
        return f"{self.name} on node {self.node.name}"


async def remove_stacks_without_volumes(
    session: Session, client: Client, names: Sequence[str], *, detach: bool
) -> None:
    """Remove stacks, and name the volumes that are kept."""
    from swarmpy.deploy.remove import remove_stacks

    services = await remove_stacks(session, SessionConsole(session), client, names, detach=detach)
    # Listing volumes takes a request to every node, so a stack without mounts is spared that.
    stacks = sorted({service.stack for service in services if service.effective_spec.task.container.mounts})
    kept, is_complete = await _find(session, client, stacks, warns=False, waits=False) if stacks else ([], True)
    kept = [volume for volume in kept if deletion_time(volume.name) is None]
    for volume in kept:
        session.warn(f"Keeping volume {volume}")
    if not is_complete:
        session.warn("Keeping any volumes on the nodes that did not respond")
    if kept:
        session.warn(f"To delete the data, run `swarmpy stack rm --volumes {' '.join(stacks)}`.")


def remove_stacks_with_volumes(session: Session, names: Sequence[str], *, asks: bool) -> int:
    """Remove stacks and then their volumes, and return the exit status: 1 if any volume may be left."""
    from swarmpy.deploy.remove import remove_stacks

    found, is_complete = session.run(lambda client: _find(session, client, names))
    services = [listed.service for listed in session.run(lambda client: client.services.list())]
    users = users_in_other_stacks(services, names)
    for volume in (volume for volume in found if volume.name in users):
        session.warn(f"Warning: volume {volume} will be kept: service {users[volume.name]} mounts it")
    volumes = [volume for volume in found if volume.name not in users]
    if asks and not _confirm(session, volumes):
        session.echo("Nothing was removed.")
        return 1
    console, used = SessionConsole(session), _used_volumes(session, names)
    session.run(lambda client: remove_stacks(session, console, client, names, detach=False, gives_up_missing_data=True))
    is_removed = session.run(lambda client: _remove_all(session, client, volumes))

    # List the volumes again: when the tasks stopped, nodes may have created volumes to keep files that those tasks had
    # written outside any volume.
    seen = {(volume.node.id, volume.name) for volume in found}
    later, is_still_complete = session.run(lambda client: _find(session, client, names, warns=is_complete))
    rescued = [volume for volume in later if (volume.node.id, volume.name) not in seen and volume.name not in users]
    if asks and not _confirm(session, rescued):
        session.echo("Those volumes were kept.")
        return 1
    is_removed &= session.run(lambda client: _remove_all(session, client, rescued))
    accounted = {*users, *(volume.name for volume in (*found, *later))}
    for name in used:
        if name not in accounted and is_complete:
            session.warn(f"Keeping volume {name}, which was not created for the stack: an admin can remove it")
    session.run(lambda client: _name_backups(session, client, names, users))
    return int(not (is_removed and is_complete and is_still_complete))


def _used_volumes(session: Session, stacks: Collection[str]) -> list[str]:
    """Return the volumes that the stacks' replicas have written to. The list of backups has all of them."""
    statuses = session.run(lambda client: client.backups.list())
    in_use = (status for status in statuses if status.stack in stacks and (status.schedule or not status.latest))
    return sorted(filter(is_volume_name, {status.source or status.volume for status in in_use if status.node}))


async def _name_backups(session: Session, client: Client, stacks: Collection[str], kept: Collection[str]) -> None:
    """Name the backups that outlive the stacks' volumes, since they still hold the data."""
    for status in await client.backups.list():
        if status.stack in stacks and status.latest is not None and (status.source or status.volume) not in kept:
            session.warn(
                f"Keeping the backups of {status.label} in {status.target}. To delete them, an admin runs "
                f"`swarmpy backup rm {status.volume}`."
            )


def _confirm(session: Session, volumes: Sequence[StackVolume]) -> bool:
    lines = ("These volumes will be deleted, with all their data:", *(f"  - {volume}" for volume in volumes))
    return not volumes or confirm(session, "\n".join(lines))


async def _remove_all(session: Session, client: Client, volumes: Sequence[StackVolume]) -> bool:
    removed = [await _remove(session, client, volume) for volume in volumes]
    return all(removed)


def users_in_other_stacks(services: Iterable[Service], stacks: Collection[str]) -> dict[str, str]:
    """Map each volume that a service outside `stacks` mounts to that service's name.

    This is computed from the service specs, because the node that holds a volume knows only about running tasks.
    """
    return {
        mount.source: service.name
        for service in services
        if service.stack not in stacks
        for mount in service.spec.task.container.mounts
    }


async def _find(
    session: Session, client: Client, stacks: Sequence[str], *, warns: bool = True, waits: bool = True
) -> tuple[list[StackVolume], bool]:
    """Return the stacks' volumes, and whether every node responded with its list of volumes.

    Args:
        waits: give a busy node minutes to respond, as its removal of a volume gets.
    """
    found: list[StackVolume] = []
    is_complete = True
    for node in sorted(await client.nodes.list(), key=lambda node: node.name):
        problem = f"node {node.name} is down" if node.is_down else ""
        if not problem and Capability.CONTAINER not in node.description.capabilities:
            continue
        try:
            for stack in () if problem else stacks:
                api = client.on_node(node.id).volumes
                volumes = await (api.list_of_stack(stack) if waits else api.list_of_stack(stack, timeout_s=None))
                found += (StackVolume(stack, node, volume.name) for volume in volumes)
        except SwarmError as error:
            problem = error.message
        if problem and warns:
            session.warn(f"Warning: the volumes on node {node.name} will be kept: {problem}")
        is_complete = is_complete and not problem
    return found, is_complete


async def _remove(session: Session, client: Client, volume: StackVolume) -> bool:
    """Delete a volume, waiting for its containers to be removed. Return whether it is gone."""
    from swarmpy.cli.volume.remove import RELEASE_TIMEOUT_S, RETRY_DELAY_S
    from swarmpy.util.clock import SystemClock
    from swarmpy.util.retry import retry

    session.echo(f"Removing volume {volume}")
    try:
        kept = await retry(
            lambda: client.on_node(volume.node.id).volumes.remove_of_stack(volume.stack, volume.name),
            session.clock or SystemClock(),
            when=lambda error: error.code is Code.FAILED_PRECONDITION,
            delay_s=RETRY_DELAY_S,
            timeout_s=RELEASE_TIMEOUT_S,
        )
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:  # a plugin's volume is gone once any node has removed it
            session.warn(f"Error: {error.message}")
            return False
    else:
        if kept and (until := deletion_time(kept)):
            recover = f"swarmpy volume recover --node {volume.node.name} {kept}"
            session.echo(f"Its data is set aside until {format_timestamp(int(until))}; an admin can run `{recover}`.")
    return True
