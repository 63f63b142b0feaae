"""The node's volumes by name, across all drivers: finds, creates, reconfigures and removes them.

A name belongs to one driver. Every change to a name holds that name's lock, so a volume is never removed between the
moment a new container finds it and the moment that container counts as its user.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.removed_volume import deletion_time
from swarmpy.model.storage.volume import LOCAL, OWNER_LABEL, owning_stack
from swarmpy.model.storage.volume_transfer import TRANSFER_LABEL, staging_name
from swarmpy.model.workload.helper_services import loader_name
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.ids import short_id
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.containerd.task_list import ListProcesses, list_with_statuses
from swarmpy.worker.containerd.types import Process, ProcessStatus
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.plugins.records import PluginVolumeRecordStore
from swarmpy.worker.volume.store import Volume, VolumeStore
from swarmpy.worker.volume.user_files import OWNER_REMOVED, RemovalReason
from swarmpy.worker.volume.users import VolumeUsageReader

if TYPE_CHECKING:
    from swarmpy.worker.volume.plugins.protocol import VolumePlugin

_log = structlog.get_logger()


class VolumeWithPath(NamedTuple):
    """A volume and its directory on the node, which some plugins leave empty while it is not mounted."""

    volume: Volume
    mountpoint: str


class VolumeCatalog:
    """Looks up, creates and removes volumes across all drivers. Must be used from a single event loop."""

    def __init__(self, local: VolumeStore, drivers: VolumeDrivers, users: VolumeUsageReader, clock: Clock) -> None:
        self.local = local
        self.drivers = drivers
        self.users = users
        self.records = PluginVolumeRecordStore(local.state_dir)
        self._clock = clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._expected: dict[asyncio.Event, str] = {}

    @contextlib.contextmanager
    def expecting_volume(self, stack: str) -> Iterator[None]:
        """Make `wait_for_expected(stack)` wait during the `with` block, which may create a volume for that stack."""
        self._expected[done := asyncio.Event()] = stack
        try:
            yield
        finally:
            del self._expected[done]
            done.set()

    async def wait_for_expected(self, stack: str) -> None:
        """Wait for any new volumes in which the files of a stack's stopped tasks are being saved.

        There is no timeout.
        """
        for done in [done for done, owner in self._expected.items() if owner == stack]:
            await done.wait()

    async def find(self, name: str) -> VolumeWithPath | None:
        """Return the local volume of that name, or else a plugin's.

        Raises:
            SwarmError: UNAVAILABLE, a plugin that may have it does not respond.
        """
        if (volume := await asyncio.to_thread(self.local.find, name)) is not None:
            return VolumeWithPath(volume, str(self.local.host_path(volume)))
        if (record := await asyncio.to_thread(self.records.get, name)) is not None:
            if (found := await self._find_recorded(record)) is not None:
                return found
            await asyncio.to_thread(self.records.remove, name)  # it was removed elsewhere
        failure: SwarmError | None = None
        for plugin in await self.drivers.all():
            try:
                plugin_volume = await plugin.get(name, briefly=True)
            except SwarmError as error:
                failure = error
                continue
            if plugin_volume is not None:
                return VolumeWithPath(Volume(name=name, driver=plugin.name), plugin_volume.mountpoint)
        if failure is not None:
            raise failure
        return None

    async def _find_recorded(self, record: Volume) -> VolumeWithPath | None:
        try:
            plugin = self.drivers.get(record.driver)
            plugin_volume = await plugin.get(record.name, briefly=True)
            if plugin_volume is None:
                # A plugin reports a missing volume like any other error, such as a storage outage. Only its list of
                # volumes shows whether the volume is really gone.
                plugin_volume = next((listed for listed in await plugin.list() if listed.name == record.name), None)
        except SwarmError as error:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"volume {record.name} belongs to the driver {record.driver}, but {error.message}; start the plugin,"
                f" or forget the volume with `swarmpy volume rm --force {record.name}`",
            ) from error
        return None if plugin_volume is None else VolumeWithPath(record, plugin_volume.mountpoint)

    async def provide(self, wanted: Volume, *, update: bool = False) -> Volume:
        """Return the volume that a mount asks for, created if it is missing, with the options that the mount gives.

        Args:
            wanted: an empty `driver` accepts any driver, and creates a local volume.
            update: whether to store changed options, so that later mounts without options use them too.

        Raises:
            SwarmError: FAILED_PRECONDITION, the existing volume conflicts with `wanted`; UNAVAILABLE, a plugin
                that may have it does not respond; NOT_FOUND, the node has no such driver.
        """
        async with self.lock(wanted.name):
            found = await self._ensure(wanted)
            _check_owner(found, wanted)
            if found.driver:
                _check_plugin_options(found, wanted)
                return found
            if _is_unclaimed_copy(found) and owning_stack(wanted.labels):
                found = await asyncio.to_thread(self.local.amend, found.name, labels={**wanted.labels, **found.labels})
            return await self._apply_options(found, wanted, update=update)

    async def create(self, wanted: Volume) -> Volume:
        """Return the volume, creating it if it is missing. Raises ALREADY_EXISTS if it exists with other options."""
        async with self.lock(wanted.name):
            found = await self._ensure(wanted)
        if wanted.options and wanted.options != found.options:
            raise SwarmError(
                Code.ALREADY_EXISTS,
                f"volume {wanted.name} already exists with other options: remove it first, or choose another name",
            )
        return found

    async def _ensure(self, wanted: Volume) -> Volume:
        if deletion_time(wanted.name) is not None:
            raise precondition(
                f"{wanted.name} is the name of a removed volume, which nothing may use: choose another name, or have "
                f"an admin run `swarmpy volume recover {wanted.name}`"
            )
        if wanted.driver not in ("", LOCAL):
            return await self._ensure_in_plugin(self.drivers.get(wanted.driver), wanted)
        if wanted.task_id:
            return await self._ensure_local(wanted)  # no plugin can have a name that this node just generated
        if wanted.driver == LOCAL and await asyncio.to_thread(self.records.get, wanted.name) is None:
            return await self._ensure_local(wanted)
        found = await self.find(wanted.name)
        if found is None and not wanted.driver:
            await self._check_plugins_respond(wanted.name)
        if found is None or not found.volume.driver:
            return await self._ensure_local(wanted)
        if wanted.driver or wanted.options:
            raise _driver_conflict_error(found.volume, LOCAL)
        return await self._save_record(found.volume)

    async def _ensure_local(self, wanted: Volume) -> Volume:
        return await asyncio.to_thread(
            self.local.ensure,
            wanted.name,
            labels=wanted.labels,
            options=wanted.options,
            task_id=wanted.task_id,
            shared=wanted.shared,
        )

    async def _check_plugins_respond(self, name: str) -> None:
        if unresponsive := await self.drivers.unresponsive():
            raise SwarmError(
                Code.UNAVAILABLE,
                f"volume {name} may belong to the plugin {unresponsive[0]}, which does not respond: start the "
                "plugin, remove"
                f" its socket or file, or create the volume with `swarmpy volume create --driver {LOCAL} {name}`",
            )

    async def _ensure_in_plugin(self, plugin: VolumePlugin, wanted: Volume) -> Volume:
        if (local := await asyncio.to_thread(self.local.find, wanted.name)) is not None:
            raise _driver_conflict_error(local, plugin.name)
        record = await asyncio.to_thread(self.records.get, wanted.name)
        if record is not None and record.driver != plugin.name:
            if await self._find_recorded(record) is not None:
                raise _driver_conflict_error(record, plugin.name)
            record = None
        new = replace(wanted, driver=plugin.name, created_at=self._clock.now())
        if await plugin.get(wanted.name) is None:
            await run_to_completion(self._create_in_plugin(plugin, new, record))
            return new
        if record is None:
            return await self._save_record(new)
        if wanted.options and not record.options:  # this node sees the volume's options for the first time
            record = replace(record, options=wanted.options)
            await asyncio.to_thread(self.records.save, record)
        return record

    async def _create_in_plugin(self, plugin: VolumePlugin, volume: Volume, previous: Volume | None) -> None:
        if previous is None and volume.task_id:
            await asyncio.to_thread(self.records.save, volume)  # save first, so that cleanup finds it after a crash
        await plugin.create(volume.name, volume.options)
        await asyncio.to_thread(self.records.save, volume)

    async def _save_record(self, volume: Volume) -> Volume:
        if await asyncio.to_thread(self.records.get, volume.name) != volume:
            await asyncio.to_thread(self.records.save, volume)
        return volume

    async def _apply_options(self, found: Volume, wanted: Volume, *, update: bool) -> Volume:
        """Return a local volume with the mount's options applied. Running containers keep the old options."""
        if wanted.options == found.options:
            return found
        if not wanted.options:
            # Most mounts without options refer to the volume by name. Only the stack that declared the volume can be
            # asking to remove its options.
            if update and found.labels.get(STACK_LABEL, "") == wanted.labels.get(STACK_LABEL):
                raise precondition(
                    f"volume {found.name} mounts {found.options['device']} on this node, but the stack no longer "
                    "sets its driver_opts: restore them, declare the volume external, or remove the stack and the "
                    "volume"
                )
            return found
        if not found.options:
            users = (await self.users.usage()).by_path.get(str(self.local.host_path(found)), ())
            if users or not await asyncio.to_thread(self.local.is_empty, found.name):
                state = f"is used by {format_containers(users)}" if users else "holds data"
                raise precondition(
                    f"volume {found.name} {state} on this node's disk, which the new driver options would hide: give"
                    " the new volume another name, or copy the data and remove the volume"
                )
        elif not update:
            return found.with_options(wanted.options)
        _log.info("volume_options_changed", volume=found.name)
        return await asyncio.to_thread(self.local.set_options, found.name, wanted.options)

    async def remove(
        self,
        name: str,
        *,
        ignoring: Collection[str] = (),
        force: bool = False,
        gives_up_data: bool = True,
        reason: RemovalReason = OWNER_REMOVED,
    ) -> None:
        """Delete a volume with its data.

        Args:
            ignoring: containers that are being removed, and so do not count as users.
            force: forget a volume whose plugin does not respond; its data stays with the plugin.
            gives_up_data: the user has removed this volume by name, so its replicas may start without its data.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION, containers use it, or its plugin refuses; UNAVAILABLE.
        """
        async with self.lock(name):
            try:
                found = await self.find(name)
            except SwarmError:
                if not force or (record := await asyncio.to_thread(self.records.get, name)) is None:
                    raise
                await self._check_unused(VolumeWithPath(record, ""), ignoring)
                await asyncio.to_thread(self.records.remove, name)
                return
            if found is None:
                raise not_found(f"there is no volume {name!r} on this node")
            await self._check_unused(found, ignoring)
            if found.volume.driver:
                await self.drivers.get(found.volume.driver).remove(name)
                await asyncio.to_thread(self.records.remove, name)
            else:
                await run_tree_operation(partial(self.local.remove, name, gives_up_data=gives_up_data, reason=reason))

    async def discard(self, name: str, *, gives_up_data: bool = True) -> str:
        """Remove a volume without an admin's consent, and return the name under which its data is kept for a while.

        Every removal that a deployer can cause goes through here. The name is empty for a volume with driver options,
        whose data is elsewhere and stays there.

        Raises:
            SwarmError: as for `remove`; PERMISSION_DENIED for a plugin's volume, which cannot be set aside.
        """
        async with self.lock(name):
            if (found := await self.find(name)) is None:
                raise not_found(f"there is no volume {name!r} on this node")
            if driver := found.volume.driver:
                raise SwarmError(
                    Code.PERMISSION_DENIED,
                    f"the driver {driver} would delete the data of volume {name} for good: ask an admin to remove it",
                )
            await self._check_unused(found, ())
            if found.volume.options:
                await run_tree_operation(partial(self.local.remove, name, gives_up_data=gives_up_data))
                return ""
            kept = await run_to_completion(asyncio.to_thread(self.local.set_aside, name, gives_up_data=gives_up_data))
        _log.info("volume_set_aside", volume=name, kept_as=kept)
        return kept

    async def _check_unused(self, found: VolumeWithPath, ignoring: Collection[str]) -> None:
        if users := (await self.users.usage()).containers_using(*found).difference(ignoring):
            raise precondition(
                f"volume {found.volume.name} is in use by {format_containers(users)}: remove what uses it first"
            )

    async def running_users(self, name: str, processes: ListProcesses) -> set[str]:
        """Return the running containers that use a local volume."""
        users = (await self.users.usage()).containers_using(Volume(name=name), str(self.local.data_dir(name)))

        async def list_users() -> list[Process]:
            return [process for process in await processes() if process.container_id in users]

        listed = await list_with_statuses(list_users, self._clock)
        return {process.container_id for process in listed if process.status is not ProcessStatus.STOPPED}

    async def remove_unused(self, names: Iterable[str], *, ignoring: Collection[str]) -> None:
        """Delete the anonymous volumes of a container that is being removed, skipping those that cannot be deleted."""
        for name in names:
            try:
                await self.remove(name, ignoring=ignoring)
            except SwarmError as error:
                if error.code is not Code.NOT_FOUND:
                    _log.info("anonymous_volume_kept", volume=name, reason=error.message)

    async def remove_task_volumes(self, task_id: str) -> None:
        """Delete the anonymous volumes of a service task. Those that other containers use are kept permanently."""
        if owned := await asyncio.to_thread(self._owned_by, task_id):
            await self.remove_unused([volume.name for volume in owned], ignoring=(task_id,))
            await self.retain_task_volumes(task_id)

    async def retain_task_volumes(self, task_id: str) -> None:
        """Make the anonymous volumes of a task outlive it.

        Raises:
            SwarmError: the disk is full or cannot be written.
        """
        for volume in await asyncio.to_thread(self._owned_by, task_id):
            async with self.lock(volume.name):
                if volume.driver:
                    await asyncio.to_thread(self.records.save, replace(volume, shared=True))
                else:
                    await asyncio.to_thread(self.local.share, volume.name)

    async def owners(self) -> set[str]:
        """Return the ids of the tasks whose anonymous volumes are to be deleted with them."""
        volumes = await asyncio.to_thread(lambda: [*self.local.list(), *self.records.list()])
        return {volume.task_id for volume in volumes if volume.task_id and not volume.shared}

    def _owned_by(self, task_id: str) -> list[Volume]:
        volumes = (*self.local.list(f"{task_id}-*"), *self.records.list())
        return [volume for volume in volumes if volume.task_id == task_id and not volume.shared]

    def lock(self, name: str) -> asyncio.Lock:
        """Return the lock for a volume name.

        While it is held, the volume is neither given to a container nor removed.
        """
        return self._locks.setdefault(name, asyncio.Lock())


def _is_unclaimed_copy(volume: Volume) -> bool:
    """Return whether a restore or an import has created a volume that belongs to no stack, and that is still unused.

    It takes the labels of its first mount, as a volume that the mount has created would. The task that loads a dump
    does not count, since it belongs to the original's stack.
    """
    transfer_id = volume.labels.get(TRANSFER_LABEL)
    if transfer_id is None or volume.name.endswith(staging_name("", transfer_id)) or owning_stack(volume.labels):
        return False
    return not volume.used_at or loader_name("", transfer_id) in volume.used_by


def _check_owner(found: Volume, wanted: Volume) -> None:
    """Raise if an existing volume belongs to another stack than the one that asks for it.

    The name does not prove ownership: `shop_eu_data` may have been left by the stack `shop` or by `shop_eu`.
    """
    stack, owner = wanted.labels.get(OWNER_LABEL), owning_stack(found.labels)
    if stack and owner and owner != stack:
        raise precondition(
            f"volume {found.name} on this node belongs to another stack: use another name, or ask an admin to remove "
            f"the volume or to grant `--allow volume={found.name}`, and deploy again"
        )


def _check_plugin_options(found: Volume, wanted: Volume) -> None:
    """Refuse changed options: the plugin protocol has no call that applies them to an existing volume."""
    if wanted.options and wanted.options != found.options:
        names = sorted(
            key for key in {*wanted.options, *found.options} if wanted.options.get(key) != found.options.get(key)
        )
        raise precondition(
            f"volume {found.name} was created with other driver options ({', '.join(names)}), and its driver "
            f"{found.driver} cannot change them: restore the original options, omit all driver options, or use "
            "another volume name"
        )


def _driver_conflict_error(found: Volume, driver: str) -> SwarmError:
    return precondition(
        f"volume {found.name} already exists with the driver {found.driver or LOCAL}, not {driver}: give the new volume"
        " another name, or copy the data and remove the volume"
    )


def format_containers(users: Collection[str]) -> str:
    shown = ", ".join(map(short_id, sorted(users)[:3]))
    rest = f" and {len(users) - 3} more" if len(users) > 3 else ""
    return f"container{'s' if len(users) > 1 else ''} {shown}{rest}"
