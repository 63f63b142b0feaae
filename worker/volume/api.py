"""Create, list, inspect, remove and prune operations for this node's volumes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.model.storage.removed_volume import deletion_time
from swarmpy.model.storage.volume import ANONYMOUS, LOCAL, LocalVolume, find_option_error, owning_stack
from swarmpy.util.trees import disk_usage_bytes
from swarmpy.worker.concurrency.fairness import iterate_cooperatively, run_tree_operation
from swarmpy.worker.volume.catalog import VolumeCatalog, VolumeWithPath
from swarmpy.worker.volume.store import Volume
from swarmpy.worker.volume.users import VolumeUsage

if TYPE_CHECKING:
    from swarmpy.worker.volume.plugins.protocol import VolumePlugin

NAME_BYTES = 32
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class PrunedVolumes:
    """The result of a prune: the removed volumes and the disk space freed."""

    names: tuple[str, ...]
    reclaimed_bytes: int


class VolumeApi:
    """User operations on a node's volumes.

    Args:
        reserved: returns glob patterns for the volumes that services need while they have no container, or None if
            they are not known.
    """

    def __init__(
        self,
        catalog: VolumeCatalog,
        random_bytes: Callable[[int], bytes] = os.urandom,
        reserved: Callable[[], Sequence[str] | None] = tuple,
    ) -> None:
        self._catalog = catalog
        self._reserved = reserved
        self._random_bytes = random_bytes

    async def create(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str], driver: str = ""
    ) -> LocalVolume:
        """Create a volume, anonymous if `name` is empty. An existing volume is returned unchanged.

        Raises:
            SwarmError: INVALID_ARGUMENT for an invalid name or options; NOT_FOUND if the driver does not exist;
                ALREADY_EXISTS or FAILED_PRECONDITION if the volume exists with other options or another driver.
        """
        if driver in ("", LOCAL) and (problem := find_option_error(options)):
            raise invalid(f"invalid volume options: {problem}")
        if not name:
            name, labels, driver = self._random_bytes(NAME_BYTES).hex(), {**labels, ANONYMOUS: ""}, driver or LOCAL
        await self._catalog.create(Volume(name=name, labels=dict(labels), options=dict(options), driver=driver))
        return await self.get(name)

    async def list(self, *, sizes: bool = False) -> list[LocalVolume]:
        """Return all volumes sorted by name, omitting those of unresponsive drivers."""
        usage = await self._catalog.users.usage()
        volumes = [*await self._list_local(usage)]
        if sizes:
            volumes = await asyncio.to_thread(lambda: [*map(_with_size, volumes)])
        plugins = await self._catalog.drivers.all()
        for plugin_volumes in await asyncio.gather(*(self._list_from_plugin(plugin, usage) for plugin in plugins)):
            volumes += plugin_volumes
        return sorted(volumes, key=lambda volume: volume.name)

    async def _list_local(self, usage: VolumeUsage) -> Sequence[LocalVolume]:
        local = self._catalog.local
        found = await asyncio.to_thread(local.list)
        return [
            _to_view(VolumeWithPath(volume, str(local.host_path(volume))), usage)
            async for volume in iterate_cooperatively(found)
        ]

    async def _list_from_plugin(self, plugin: VolumePlugin, usage: VolumeUsage) -> Sequence[LocalVolume]:
        try:
            listed, is_global = await plugin.list(), await plugin.is_global()
        except SwarmError as error:
            _log.warning("plugin_volume_listing_failed", driver=plugin.name, error=error.message)
            return []
        records = await asyncio.to_thread(self._catalog.records.list)
        known = {record.name: record for record in records if record.driver == plugin.name}
        found = (
            VolumeWithPath(known.get(entry.name) or Volume(name=entry.name, driver=plugin.name), entry.mountpoint)
            for entry in listed
        )
        return [_to_view(volume, usage, is_global=is_global) for volume in found]

    async def get(self, name: str) -> LocalVolume:
        """Return the volume with this name.

        Raises:
            SwarmError: NOT_FOUND; UNAVAILABLE if it may belong to an unresponsive driver.
        """
        found = await self._catalog.find(name)
        if found is None:
            raise not_found(f"there is no volume {name!r} on this node")
        driver = found.volume.driver
        is_global = bool(driver) and await self._catalog.drivers.get(driver).is_global()
        return _to_view(found, await self._catalog.users.usage(), is_global=is_global)

    async def remove(self, name: str, *, force: bool = False) -> None:
        """Delete a volume and its data.

        Args:
            force: ignore a missing volume, and drop the record of one whose plugin does not respond.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if containers use it.
        """
        try:
            await self._catalog.remove(name, force=force)
        except SwarmError as error:
            if not force or error.code is not Code.NOT_FOUND:
                raise

    async def list_of_stack(self, stack: str, name_prefix: str) -> Sequence[LocalVolume]:
        """Return the named volumes that were created for a stack and whose names start with `name_prefix`."""
        await self._catalog.wait_for_expected(stack)
        return [volume for volume in await self.list() if _is_of_stack(volume, stack, name_prefix)]

    async def remove_of_stack(self, stack: str, name_prefix: str, name: str) -> str:
        """Remove one of the volumes of `list_of_stack`. Raises like `remove`, and NOT_FOUND for any other volume.

        A deployer's call has a `name_prefix`, and only sets the volume aside. Return the name under which it is kept.
        """
        if not _is_of_stack(await self.get(name), stack, name_prefix):
            raise not_found(f"there is no volume {name!r} on this node")
        if name_prefix:
            return await self._catalog.discard(name)
        await self.remove(name)
        return ""

    async def date_restored(self, staging: str, original: str, saved_at: float) -> None:
        """Give a restore's staging volume the age of the volume that was backed up, if that is still on this node."""
        source = await asyncio.to_thread(self._catalog.local.find, original)
        if source is not None and source.data_since <= saved_at:
            await asyncio.to_thread(self._catalog.local.amend, staging, data_since=source.data_since)

    async def prune(self, prune_filter: PruneFilter, *, every: bool) -> PrunedVolumes:
        """Delete unused anonymous volumes. If `every` is set, also delete unused named volumes.

        Like Docker, skips plugin volumes and volumes with driver options. Also skips volumes that services still need.

        Raises:
            SwarmError: FAILED_PRECONDITION if `every` is set, and it is not known which volumes services need.
        """
        if every and self._reserved() is None:
            raise precondition(
                "this node does not know which volumes the services need, because no manager has told it yet: try "
                "again when it is connected, or remove volumes by name with `swarmpy volume rm`"
            )
        removed = []
        reclaimed_bytes = 0
        for volume in await self._list_local(await self._catalog.users.usage()):
            chosen = (every or ANONYMOUS in volume.labels) and prune_filter.takes(volume.labels, volume.created_at)
            if volume.options or volume.used_by or not chosen or self._may_be_needed(volume):
                continue
            size_bytes = await run_tree_operation(disk_usage_bytes, Path(volume.mountpoint))
            if self._may_be_needed(volume):  # a large volume takes minutes to measure
                continue
            try:
                await self._catalog.remove(volume.name, gives_up_data=False)  # rechecks that no container uses it
            except SwarmError as error:
                if error.code not in (Code.NOT_FOUND, Code.FAILED_PRECONDITION):
                    raise
                continue
            reclaimed_bytes += size_bytes
            removed.append(volume.name)
        return PrunedVolumes(tuple(removed), reclaimed_bytes)

    def _may_be_needed(self, volume: LocalVolume) -> bool:
        if ANONYMOUS in volume.labels:
            return False
        reserved = self._reserved()
        return reserved is None or any(fnmatchcase(volume.name, pattern) for pattern in reserved)


def _is_of_stack(volume: LocalVolume, stack: str, name_prefix: str) -> bool:
    if name_prefix and deletion_time(volume.name) is not None:
        return False  # only admins may touch a volume that was set aside
    is_named = ANONYMOUS not in volume.labels and volume.name.startswith(name_prefix)
    return is_named and bool(stack) and owning_stack(volume.labels) == stack


def _to_view(found: VolumeWithPath, usage: VolumeUsage, *, is_global: bool = False) -> LocalVolume:
    volume = found.volume
    return LocalVolume(
        name=volume.name,
        labels={**volume.labels, ANONYMOUS: ""} if volume.is_anonymous else volume.labels,
        created_at=volume.created_at,
        mountpoint=found.mountpoint,
        task_id=volume.task_id,
        used_by=tuple(sorted(usage.containers_using(*found))),
        options=volume.options,
        driver=volume.driver,
        is_global=is_global,
    )


def _with_size(volume: LocalVolume) -> LocalVolume:
    """Return the volume with its size filled in, unless it has driver options and thus keeps its data elsewhere."""
    if volume.options:
        return volume
    return msgspec.structs.replace(volume, size_bytes=disk_usage_bytes(Path(volume.mountpoint)))
