"""Attachment of standalone containers to local and cluster networks, kept in sync with the managers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.standalone import lifecycle, networks
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.manager import ContainerManager
from swarmpy.worker.standalone.record import ContainerRecord

_RETRY_BASE_S: Final = 0.1
_RETRY_CAP_S: Final = 10.0
_LEAVE_TIMEOUT_S: Final = 2.0
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class AttachmentSyncResponse:
    """The managers' response to this node's full list of containers that are attached to cluster networks."""

    revision: int = 0
    again: bool = False
    unknown: tuple[str, ...] = ()


class AttachmentClient(Protocol):
    """Manager RPCs for network attachments. Calls raise UNAVAILABLE if no manager responds."""

    async def attach(self, container: ContainerAttachment) -> tuple[TaskNetworkAttachment, ...]:
        """Set a container's cluster networks. Return them in the same order, with its address on each."""

    async def sync(self, containers: Sequence[ContainerAttachment], revision: int) -> AttachmentSyncResponse:
        """Report all attached containers. `revision` is the latest one received from the managers."""


class NetworkAttacher:
    """Manages the network attachments of standalone containers. Changes are serialized by a lock.

    The managers are only needed to allocate new addresses on cluster networks. Disconnecting, restarting and using
    local networks work without them.
    """

    def __init__(
        self,
        container_manager: ContainerManager,
        local: LocalNetworks,
        rewire: Callable[[Assignment], Awaitable[None]],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """
        Args:
            local: this node's local networks.
            rewire: updates a running container's network interfaces to match its assignment.
        """
        self._container_manager = container_manager
        self._local = local
        self._update_interfaces = rewire
        self._clock = clock
        self._rng = rng
        self._managers: AttachmentClient | None = None
        self._reported: list[ContainerAttachment] | None = None
        self._revision = 0
        self._pending_attach: set[str] = set()
        self._pending_sync: set[str] = set()
        self._lock = asyncio.Lock()
        self._changed, self._sync_needed = asyncio.Event(), asyncio.Event()
        container_manager.add_listener(self)

    def on_container_change(self) -> None:
        self._changed.set()
        self._sync_needed.set()

    def on_container_start(self, container_id: str) -> None:
        """Refresh the containers that `--link` to this one, because its bridge address changes with each run."""
        for record in self._container_manager.records.values():
            if record.is_running and container_id in networks.linked_container_ids(record.config):
                self.schedule_refresh(record.id)

    async def run_interface_sync(self) -> None:
        """Keep running containers' network interfaces in sync with their records until cancelled. Needs no cluster."""
        await self._container_manager.ready.wait()
        self._pending_sync.update(
            self._container_manager.records
        )  # a previous worker may have died in the middle of a change
        while True:
            self._sync_needed.clear()
            await self._sync_all_interfaces()
            await self._sync_needed.wait()

    async def _sync_all_interfaces(self) -> None:
        for container_id in [
            container_id for container_id in self._pending_sync if not self._is_starting(container_id)
        ]:
            async with self._lock:
                await self._try_sync_interfaces(container_id)

    async def run(self, managers: AttachmentClient) -> None:
        """Keep containers attached to cluster networks and report that to the managers, while the node is a member."""
        await self._container_manager.ready.wait()
        self._managers = managers
        self.resend_attachments()
        self._pending_attach = {
            record.id for record in self._container_manager.records.values() if not networks.is_fully_attached(record)
        }
        self._pending_sync = set(
            self._container_manager.records
        )  # a previous worker may have died in the middle of a change
        failures = 0
        try:
            while True:
                self._changed.clear()
                try:
                    await self._catch_up(managers)
                except SwarmError as error:
                    self._reported, failures = None, failures + 1
                    if failures == 1:
                        _log.warning("attachment_report_failed", error=error.message)
                    delay_s = full_jitter_s(failures, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
                    await self._clock.sleep(delay_s)
                else:
                    failures = 0
                    await self._changed.wait()
        finally:
            self._managers = None

    def resend_attachments(self) -> None:
        """Resend all attachments to the managers. A new leader may have stale state."""
        self._reported, self._revision = None, 0
        self._changed.set()

    async def ensure_addresses(self, container_id: str, *, starts: bool = False) -> ContainerRecord:
        """Ensure that a container has an address on each of its networks, and return the updated record.

        Args:
            starts: the container is about to start, so its addresses must not be in use by a running container.

        Raises:
            SwarmError: any error from the managers; NOT_FOUND if a network does not exist; FAILED_PRECONDITION if an
                address is in use.
        """
        record = self._container_manager.get(container_id)
        if networks.is_fully_attached(record) and self._has_addresses(
            record, self._allocate_local_addresses(record, starts=starts)
        ):
            return record
        async with self._lock:
            return await self._attach(self._container_manager.get(container_id), starts=starts)

    def _allocate_local_addresses(self, record: ContainerRecord, *, starts: bool) -> dict[str, TaskNetworkAttachment]:
        others = (other for other in self._container_manager.records.values() if other.id != record.id)
        return self._local.allocate_addresses(record, others, starts=starts or record.is_live)

    def _has_addresses(self, record: ContainerRecord, local_attachments: Mapping[str, TaskNetworkAttachment]) -> bool:
        return set(local_attachments.values()).issubset(record.networks)

    def schedule_refresh(self, container_id: str) -> None:
        """Schedule a refresh of a container's networking, so that its current name resolves."""
        self._pending_sync.add(container_id)
        self._sync_needed.set()

    async def connect(self, container_id: str, joined: NetworkAttachment) -> ContainerRecord:
        """Connect a container to another network, immediately if it is running."""

        async def change() -> ContainerRecord:
            async with self._lock:
                before = self._container_manager.get(container_id)
                wanted = networks.add_network(before, joined)
                await self._attach(wanted)
                try:
                    await self._sync_interfaces(container_id)
                except SwarmError:
                    if container_id in self._container_manager.records:
                        self._save_networks(before)
                        await self._try_sync_interfaces(container_id)
                    raise
                return self._container_manager.get(container_id)

        # Shielded, so that the change completes or rolls back even if the caller disconnects.
        return await asyncio.shield(change())

    async def disconnect(self, container_id: str, name: str) -> ContainerRecord:
        """Disconnect a container from a network, immediately if the container is running.

        A running container that loses its last network falls back to the default bridge. A stopped container is left
        with the network mode `none`.
        """

        async def change() -> ContainerRecord:
            async with self._lock:
                updated = self._save_networks(networks.remove_network(self._container_manager.get(container_id), name))
                if not networks.is_fully_attached(updated):
                    self._pending_attach.add(container_id)  # retry: the removed network may have blocked the attachment
                await self._sync_interfaces(container_id)
                return self._container_manager.get(container_id)

        return await asyncio.shield(change())

    async def leave(self) -> None:
        """Detach all containers from cluster networks when the node leaves the cluster. Never raises."""
        for container_id in [
            record.id for record in self._container_manager.records.values() if networks.cluster_attachments(record)
        ]:
            async with self._lock:
                self._detach_from_cluster(container_id)
                await self._try_sync_interfaces(container_id)
        if self._managers is not None:
            self._reported = None
            try:
                async with asyncio.timeout(_LEAVE_TIMEOUT_S):
                    await self._report_if_changed(self._managers)
            except (SwarmError, TimeoutError) as error:
                _log.warning("detachment_report_failed", error=str(error))

    async def _catch_up(self, managers: AttachmentClient) -> None:
        """Run pending attachments and interface changes, then report to the managers until they are up to date.

        Raises:
            SwarmError: the caller should retry.
        """
        while True:
            for container_id in sorted(self._pending_attach):
                async with self._lock:
                    await self._reattach(container_id)
                self._pending_attach.discard(container_id)
            await self._sync_all_interfaces()
            if await self._report_if_changed(managers):
                return

    async def _report_if_changed(self, managers: AttachmentClient) -> bool:
        """Report the attached containers if they have changed. Return True if there was nothing to report."""
        # Take the list under the lock, so that it cannot miss an address that is being allocated. Sending it needs no
        # lock: the report carries a revision number, so the managers can tell which attachments are newer than the
        # list.
        async with self._lock:
            attachments = self._current_attachments()
        if attachments == self._reported:
            return True
        await self._report(managers, attachments)
        return False

    def _current_attachments(self) -> list[ContainerAttachment]:
        records = sorted(self._container_manager.records.values(), key=lambda record: record.id)
        return [
            networks.to_container_attachment(record)
            for record in records
            if networks.cluster_attachments(record) and not record.removing
        ]

    async def _report(self, managers: AttachmentClient, attachments: list[ContainerAttachment]) -> None:
        self._reported = attachments
        result = await managers.sync(attachments, self._revision)
        self._revision = result.revision
        self._pending_attach.update(result.unknown)
        if result.again:
            self._reported = None

    async def _attach(self, wanted: ContainerRecord, *, starts: bool = False, force: bool = False) -> ContainerRecord:
        """Allocate addresses on the networks in `wanted`, and return the saved record.

        Args:
            force: ask the managers even if the container already has addresses on its cluster networks.
        """
        local_attachments = self._allocate_local_addresses(wanted, starts=starts)
        cluster_record = networks.with_cluster_networks_only(wanted, local_attachments)
        allocated = cluster_record.networks
        if not networks.is_fully_attached(cluster_record) or (force and cluster_record.config.task.networks):
            others = (other for other in self._container_manager.records.values() if other.id != wanted.id)
            if not (force or starts or wanted.is_live) and networks.has_address_conflict(cluster_record, others):
                # Another container has the static address, so allocate it only when this one starts.
                return self._save_networks(wanted)
            try:
                allocated = await self._request_attachment(cluster_record)
            except SwarmError as error:
                # A cluster network's name takes precedence over a local network's id prefix. So try the reference as a
                # prefix only after the managers have found no such network.
                if error.code is not Code.NOT_FOUND or (expanded := self._local.with_full_ids(wanted)) == wanted:
                    raise
                return await self._attach(expanded, starts=starts, force=force)
        return self._save_networks(networks.with_addresses(wanted, local_attachments, allocated))

    async def _request_attachment(self, requested: ContainerRecord) -> tuple[TaskNetworkAttachment, ...]:
        """Ask the managers to attach a container to its cluster networks."""
        if self._managers is None:
            raise not_found(
                f"network {requested.config.task.networks[0].target} not found: this node has no local "
                "network with that "
                "name and is not in a swarm; run `swarmpy network create` first"
            )
        wanted = requested.config.task.networks
        if with_local_options := next(
            (attachment for attachment in wanted if attachment.links or attachment.mac_address), None
        ):
            what = "links" if with_local_options.links else "a MAC address"
            raise invalid(
                f"{what} can only be set on local networks, and {with_local_options.target} is not a local network"
            )
        try:
            # The managers may still reserve a static address for a container that was just removed. Send the current
            # attachments first, to free that address. The background loop cannot send them, because the lock is held
            # here.
            while (
                any(attachment.address for attachment in wanted)
                and (attachments := self._current_attachments()) != self._reported
            ):
                await self._report(self._managers, attachments)
            return await self._managers.attach(networks.to_container_attachment(requested))
        finally:
            self._reported = None  # report again, so that the managers release addresses we did not keep
            self._changed.set()

    def _save_networks(self, wanted: ContainerRecord) -> ContainerRecord:
        """Save the networks of `wanted` into the current record, leaving all other fields as they are now.

        Raises:
            SwarmError: NOT_FOUND if the container was removed; RESOURCE_EXHAUSTED if the disk is full.
        """
        current = self._container_manager.get(wanted.id)
        task = msgspec.structs.replace(current.config.task, networks=wanted.config.task.networks)
        config = msgspec.structs.replace(current.config, task=task)
        return self._container_manager.update(current, config=config, networks=wanted.networks)

    async def _reattach(self, container_id: str) -> None:
        """Reattach a container that lacks an address, or whose address the managers do not recognize.

        Its addresses may change. If it cannot be attached, it stays off all cluster networks until its next start,
        which reports the error.
        """
        record = self._container_manager.records.get(container_id)
        if record is None or record.removing:
            return
        try:
            await self._attach(record, force=True)
        except SwarmError as error:
            if error.retryable:
                raise
            _log.error("network_attach_failed", container=container_id, error=error.message)
            self._detach_from_cluster(container_id)
        await self._try_sync_interfaces(container_id)

    def _detach_from_cluster(self, container_id: str) -> None:
        record = self._container_manager.records.get(container_id)
        if record is not None and networks.cluster_attachments(record):
            self._container_manager.update_best_effort(networks.detach_from_cluster(record))

    async def _sync_interfaces(self, container_id: str) -> None:
        """Update a running container's network interfaces to match its record.

        If the container is still starting, the update is queued for later.
        """
        if self._is_starting(container_id):
            self._pending_sync.add(container_id)
            return
        self._pending_sync.discard(container_id)
        record = self._container_manager.records.get(container_id)
        if record is None or not record.is_running or networks.exclusive_mode(record):
            return
        try:
            await self._update_interfaces(lifecycle.to_assignment(networks.with_attached_networks_only(record)))
        except SwarmError:
            current = self._container_manager.records.get(container_id)
            if current is not None and current.is_running and current.run == record.run:
                self._pending_sync.add(container_id)
                raise
            # The container exited in the meantime; its next run gets the right interfaces.

    async def _try_sync_interfaces(self, container_id: str) -> None:
        try:
            await self._sync_interfaces(container_id)
        except SwarmError as error:
            _log.error("interface_update_failed", container=container_id, error=error.message)

    def _is_starting(self, container_id: str) -> bool:
        record = self._container_manager.records.get(container_id)
        return record is not None and record.is_live and not record.is_running
