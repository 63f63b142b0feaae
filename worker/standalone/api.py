"""Container operations for users of this node. Service containers can only be inspected and exec'd into here."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from swarmpy.errors import Code, InvalidSpecError, SwarmError, precondition
from swarmpy.model.spec.container import ACTIVE_STATUSES, Container, ContainerConfig
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.states import Runtime
from swarmpy.model.validate import validate_container
from swarmpy.reasons import Reason
from swarmpy.registry.credentials import Credentials
from swarmpy.util.clock import Clock
from swarmpy.util.ids import new_id, short_id
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.concurrency.shared_lock import SharedLock
from swarmpy.worker.executor.container.components import ContainerSubsystem
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.image.types import PullEvent
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.oci.command import resolve_command
from swarmpy.worker.standalone import lifecycle, names, networks
from swarmpy.worker.standalone.container_cache import ContainerListCache, read_details, read_task_details
from swarmpy.worker.standalone.manager import START_TIMEOUT_S, ContainerManager
from swarmpy.worker.standalone.network_attacher import NetworkAttacher
from swarmpy.worker.standalone.record import ContainerRecord
from swarmpy.worker.standalone.start_order import wait_for_dependencies
from swarmpy.worker.standalone.view import (
    RuntimeDetails,
    container_status,
    resolve_container_ref,
    service_container_view,
)
from swarmpy.worker.standalone.volumes import VolumeSource, parse_volumes_from, with_volumes
from swarmpy.worker.task.manager_contact import RECONNECT_ADVICE
from swarmpy.worker.task.runner import TaskRunner

_SIGKILL: Final = 9


class ContainerApi:
    """User operations on a node's containers. A `ref` is an id, a name, or a unique id prefix."""

    def __init__(
        self,
        manager: ContainerManager,
        attacher: NetworkAttacher,
        containers: ContainerSubsystem,
        runner: TaskRunner,
        logs: LogStore,
        clock: Clock,
    ) -> None:
        self.manager = manager
        self.attacher = attacher
        self.containers = containers
        self.logs = logs
        self.clock = clock
        self.runner = runner
        self.list_cache = ContainerListCache()
        self.pauses_recovered = asyncio.Event()  # set once containers left paused by a crashed `commit` are resumed
        self._pause_locks: WeakValueDictionary[str, SharedLock] = WeakValueDictionary()

    def pause_lock(self, container_id: str) -> SharedLock:
        """Return a container's pause lock.

        A backup or a commit holds it exclusively while the container is paused. An exec holds it shared while it
        starts.
        """
        return self._pause_locks.setdefault(container_id, SharedLock())

    # Queries.

    async def list(self, *, every: bool = False) -> list[Container]:
        """Return running and restarting containers (all containers with `every`), newest first."""
        standalone = [
            record for record in self.manager.records.values() if every or container_status(record) in ACTIVE_STATUSES
        ]
        found = [self._standalone_view(record) async for record in iterate_cooperatively(standalone)]
        tasks = iterate_cooperatively([*self._service_tasks().values()])
        service_containers = [
            self._service_view(task) async for task in tasks if self.runner.status(task.id) is not None
        ]
        found += [candidate for candidate in service_containers if every or candidate.state.status in ACTIVE_STATUSES]
        return sorted(found, key=lambda candidate: (candidate.created_at, candidate.id), reverse=True)

    def find(self, ref: str) -> str:
        """Resolve `ref` to the id of a standalone or service container.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT if the id prefix is ambiguous.
        """
        names_by_id = {record.id: record.name for record in self.manager.records.values()}
        names_by_id.update((task.id, task.name) for task in self._service_tasks().values())
        # Programs look up their own container by hostname. Successive tasks of a replica have the same hostname, so
        # choose the running task.
        named = (task.id for task in self._service_tasks().values() if ref and task.hostname == ref)
        running = [task_id for task_id in named if (status := self.runner.status(task_id)) and status.pid]
        return resolve_container_ref(ref, names_by_id, running)

    def get(self, ref: str) -> Container:
        container_id = self.find(ref)
        record = self.manager.records.get(container_id)
        return (
            self._standalone_view(record)
            if record is not None
            else self._service_view(self._service_tasks()[container_id])
        )

    def get_running(self, ref: str) -> Container:
        """Return the container, which must be running.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if it is not running.
        """
        container = self.get(ref)
        if not container.state.pid:
            raise precondition(f"container {ref} is not running")
        return container

    def get_standalone(self, ref: str, what: str) -> ContainerRecord:
        """Return the record of a standalone container. `what` names the operation in the error message.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if the container belongs to a service, which would replace it.
        """
        container_id = self.find(ref)
        record = self.manager.records.get(container_id)
        if record is None:
            service = self._service_tasks()[container_id].version.name
            advice = f"use `swarmpy service scale`, `update` or `rm` on {service}"
            if self.runner.contact.is_lost:
                advice = self.runner.describe_waiting_tasks() or f"this node has no manager: {RECONNECT_ADVICE}"
            raise precondition(f"cannot {what} {ref}: it is a task of the service {service}; {advice}")
        return record

    async def writable_layer_bytes(self, container_id: str) -> int:
        """Return the size of a container's writable layer."""
        with suppress_code(Code.NOT_FOUND):
            return (await (await self.containers.images.open()).usage(container_id)).size_bytes
        return 0

    def is_live(self, container_id: str) -> bool:
        """Return whether a container's log may still grow."""
        record = self.manager.records.get(container_id)
        if record is None:
            return self.runner.is_live(container_id)
        return record.is_live or bool(record.next_run_at) or not self.runner.is_released(container_id)

    def assignment(self, container_id: str) -> Assignment:
        """Return a container's config as an `Assignment` for the task runner."""
        record = self.manager.records.get(container_id)
        return lifecycle.to_assignment(record) if record is not None else self._service_tasks()[container_id]

    def files(self, container_id: str) -> ContainerFiles:
        return ContainerFiles(self.logs.directory(container_id).parent)

    # Mutations.

    async def create(
        self,
        name: str,
        config: ContainerConfig,
        *,
        pull: bool | None = None,
        auth: Credentials | None = None,
        watch: Callable[[PullEvent], None] | None = None,
    ) -> Container:
        """Create a container without starting it.

        Args:
            pull: True always pulls the image, False never pulls, None pulls only if it is missing.
            watch: callback for pull progress.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken; NOT_FOUND if the image does not exist; or a validation
                error.
        """
        await self.manager.ready.wait()
        taken = {record.name for record in self.manager.records.values()}
        name = names.validate_name(name) if name else names.generate_name(self.manager.rng, taken)
        self._check_name_available(name)
        config = networks.resolve_container_refs(config, self.find)
        if problems := validate_container(config):
            raise InvalidSpecError(problems)
        self.containers.preparer.validate(config.task.container)
        images = await self.containers.images.open()
        reference = await images.catalog.resolve_name(config.task.container.image)
        isolation = config.task.container.isolation
        runtime = isolation.runtime or self.containers.preparer.runtimes.default
        container = msgspec.structs.replace(
            config.task.container, image=reference, isolation=msgspec.structs.replace(isolation, runtime=runtime)
        )
        config = msgspec.structs.replace(config, task=msgspec.structs.replace(config.task, container=container))
        if pull is False and not await self._has_image(reference):
            error_message = f"No such image: {reference}; omit --pull never to pull it"
            raise SwarmError(Code.NOT_FOUND, error_message, about="image")
        image = await images.ensure(reference, auth=auth, refresh=pull is True, watch=watch)
        sources = [self._volume_source(text) for text in config.volumes_from]
        config, inherited = with_volumes(config, sources, image.config.volumes)
        record = ContainerRecord(
            id=new_id(os.urandom),
            name=name,
            config=config,
            created_at=self.clock.now(),
            bindings=config.ports,
            inherited_volumes=inherited,
        )
        self._check_name_available(name)
        return await self._add(record)

    def _volume_source(self, text: str) -> VolumeSource:
        ref, read_only = parse_volumes_from(text)
        container = self.get(ref)
        record = self.manager.records.get(container.id)
        return VolumeSource(container, record.inherited_volumes if record is not None else (), read_only)

    async def _add(self, record: ContainerRecord) -> Container:
        """Store a new container's record and create its files. Roll everything back on failure."""
        config = record.config
        self.manager.add(record)
        try:
            record = await self.attacher.ensure_addresses(record.id)
            image = await self.containers.executor.create(lifecycle.to_assignment(record))
        except BaseException:
            await asyncio.shield(self.manager.remove(record.id))
            raise
        created = self.manager.update(
            self.manager.get(record.id),
            image_id=image.config_digest,
            command=resolve_command(config.task.container, image.config),
            bindings=lifecycle.port_bindings(config, lifecycle.parse_exposed_ports(image.config.exposed_ports)),
            has_check=self._has_healthcheck(record),
        )
        return self._standalone_view(created)

    async def start(self, ref: str) -> Container:
        """Start a container and wait until its process runs. Succeeds if it is already running.

        Raises:
            SwarmError: FAILED_PRECONDITION if it cannot be started; the message gives the reason.
        """
        record = self.get_standalone(ref, "start")
        if self.manager.is_active(record.id):  # it may still be starting, if a worker died during an earlier start
            return await self._wait_until_started(record, record.run)
        await self.containers.executor.check_programs(record.config.task)
        await self._allocate_addresses(record)
        await self.manager.wait_until_startable(record.id)
        # Another caller may have started it in the meantime.
        if not self.manager.is_active(record.id):
            self.manager.start_run(record.id, by_user=True)
        return await self._wait_until_started(record, self.manager.get(record.id).run)

    async def _wait_until_started(self, record: ContainerRecord, run: int) -> Container:
        """Wait until the process of the given run has started.

        Raises:
            SwarmError: FAILED_PRECONDITION if it failed to start or was stopped; DEADLINE_EXCEEDED on timeout, which
                also cancels the run.
        """
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                await self.manager.wait_until(record.id, lambda: self._is_start_settled(record.id, run))
        except TimeoutError as error:
            status = self.manager.status(record.id)
            self.manager.request_stop(record.id)
            reason = status.not_ready_reason or status.message if status is not None else "status unknown"
            error_message = f"container {record.name} did not start within {START_TIMEOUT_S:g} s ({reason})"
            raise SwarmError(Code.DEADLINE_EXCEEDED, error_message, retryable=False) from error
        current = self.manager.records.get(record.id)
        if current is not None and current.started_run < run:
            # Fail now, because the runner would retry the start until the node is repaired.
            if fault := self._program_fault(record.id):
                self.manager.request_stop(record.id)
                raise precondition(fault, Reason.PROGRAM_FAULT)
            message = current.error or f"container {record.name} was stopped before it was started"
            raise precondition(message, Reason.parse(current.error_reason))
        return self._standalone_view(current or record)

    def _is_start_settled(self, container_id: str, run: int) -> bool:
        """Return whether a container start has an outcome: the process started, or the attempt ended or never began."""
        record = self.manager.records.get(container_id)
        if record is None or record.started_run >= run or record.ended_run >= run or record.run < run:
            return True
        return bool(self._program_fault(container_id))

    def _program_fault(self, container_id: str) -> str:
        """Return the fault in a host program, such as containerd, that blocks a container's start; empty if none."""
        status = self.manager.status(container_id)
        return status.not_ready_reason if status is not None and status.reason == Reason.PROGRAM_FAULT else ""

    async def stop(self, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
        """Send the stop signal, then SIGKILL after the timeout, and wait until the container has exited.

        Args:
            timeout_s: None uses the container's grace period; a negative value waits forever.
        """
        record = self.get_standalone(ref, "stop")
        signal_number(stop_signal)
        await self._resume_if_paused(record)
        self.manager.request_stop(record.id, grace_s=timeout_s, stop_signal=stop_signal)
        await self.manager.wait_until(record.id, lambda: self.manager.is_idle(record.id))
        return self._standalone_view(self.manager.records.get(record.id, record))

    async def restart(self, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
        """Stop a container like `stop` and start it again, even if the caller disconnects."""
        record = self.get_standalone(ref, "restart")
        signal_number(stop_signal)
        # Detect anything that would prevent the start before stopping the container.
        await wait_for_dependencies(self.manager, record.config)
        await self.attacher.ensure_addresses(record.id, starts=True)
        await self._resume_if_paused(record)
        if not self.manager.get(record.id).is_live:
            return await self.start(record.id)
        record = self.manager.restart(record.id, grace_s=timeout_s, stop_signal=stop_signal)
        await self.manager.wait_until(record.id, lambda: not self._is_restart_pending(record.id))
        return await self._wait_until_started(record, record.run + 1)

    def _is_restart_pending(self, container_id: str) -> bool:
        record = self.manager.records.get(container_id)
        return record is not None and record.starts_again

    async def kill(self, ref: str, signal: str) -> Container:
        """Send a signal to a container's main process. SIGKILL and the stop signal also suppress automatic restarts."""
        record = self.get_standalone(ref, "kill")
        number = signal_number(signal or "SIGKILL")
        if not record.is_running:
            raise precondition(f"cannot kill container {ref}: container {short_id(record.id)} is not running")
        if number in (_SIGKILL, self.containers.executor.stop_signal(lifecycle.to_assignment(record))):
            record = self.manager.update_best_effort(
                record, by_hand=True
            )  # `wanted` stays set: the process may survive the signal
        self.manager.event_feed.publish_action(self._standalone_view(record), "kill", signal=str(number))
        await self.containers.executor.signal(record.id, number)
        if number == _SIGKILL:
            await self.manager.wait_until(record.id, lambda: self.manager.is_idle(record.id))
        return self._standalone_view(self.manager.records.get(record.id, record))

    async def pause(self, ref: str) -> Container:
        async with self.pause_lock(self.get_standalone(ref, "pause").id).exclusive():
            return await self._pause(ref)

    async def _pause(self, ref: str) -> Container:
        record = self.get_standalone(ref, "pause")
        if not record.is_running:
            raise precondition(f"container {ref} is not running")
        if record.paused:
            raise precondition(f"container {ref} is already paused")
        self.manager.update(record, paused=True)  # save first: a restarted worker resumes any unrecorded pause
        self.runner.freeze(record.id)
        try:
            await self.containers.client.tasks.pause(record.id)
        except SwarmError:
            self._mark_unpaused(record.id)
            raise
        return self._standalone_view(self.manager.get(record.id))

    async def unpause(self, ref: str) -> Container:
        record = self.get_standalone(ref, "unpause")
        if not record.paused:
            raise precondition(f"container {ref} is not paused")
        await self._resume_if_paused(record)
        return self._standalone_view(self.manager.get(record.id))

    async def _resume_if_paused(self, record: ContainerRecord) -> None:
        if record.paused:
            await self.containers.client.tasks.resume(record.id)
            self._mark_unpaused(record.id)

    def _mark_unpaused(self, container_id: str) -> None:
        self.manager.update_best_effort(self.manager.get(container_id), paused=False)
        self.runner.thaw(container_id)

    def rename(self, ref: str, name: str) -> Container:
        record = self.get_standalone(ref, "rename")
        name = names.validate_name(name)
        self._check_name_available(name)
        renamed = self.manager.update(record, name=name)
        self.attacher.schedule_refresh(record.id)
        return self._standalone_view(renamed)

    async def connect(self, ref: str, joined: NetworkAttachment) -> Container:
        """Connect a container to a network."""
        return self._standalone_view(await self.attacher.connect(self.get_standalone(ref, "connect").id, joined))

    async def disconnect(self, ref: str, network: str) -> Container:
        """Disconnect a container from a network."""
        return self._standalone_view(await self.attacher.disconnect(self.get_standalone(ref, "disconnect").id, network))

    async def remove(self, ref: str, *, force: bool = False, volumes: bool = False) -> ContainerRecord:
        """Remove a container. A running one needs `force`; `volumes` also removes its anonymous volumes."""
        record = self.get_standalone(ref, "remove")
        if (record.is_live or record.next_run_at) and not force:
            state = "paused" if record.paused else "running" if record.is_live else "restarting"
            raise precondition(
                f'cannot remove container "{record.name}": container is {state}:'
                " stop the container before removing or force remove"
            )
        if volumes or not record.is_removal_pending:
            self.manager.update_best_effort(
                record, remove_volumes=volumes
            )  # before the kill, which triggers the `--rm` removal
        if record.is_live:
            self.manager.request_stop(record.id, grace_s=0.0, stop_signal="SIGKILL", removes=True)
            await self.manager.wait_until(record.id, lambda: self.manager.is_idle(record.id))
        if self._exists(record):
            await asyncio.shield(self.manager.remove(record.id))  # finish even if the client disconnects
        return record

    # Helpers.

    def _service_tasks(self) -> Mapping[str, Assignment]:
        assigned = self.runner.assignments
        return {i: a for i, a in assigned.items() if a.version.task.runtime is Runtime.CONTAINER}

    def _standalone_view(self, record: ContainerRecord) -> Container:
        status = self.manager.status(record.id) if self._exists(record) else None
        details = read_details(record.config.task.log_driver, self.logs.directory(record.id))
        return self.list_cache.get_view(record, status, self._with_health_log(record.id, details))

    def _exists(self, record: ContainerRecord) -> bool:
        return record.id in self.manager.records

    def _service_view(self, task: Assignment) -> Container:
        details = read_task_details(task, self.logs.directory(task.id))
        status = self.runner.status(task.id)
        assert status is not None, "every assigned task has a status"
        return service_container_view(
            self.containers.expand_placeholders(task), status, self._with_health_log(task.id, details)
        )

    def _with_health_log(self, container_id: str, details: RuntimeDetails) -> RuntimeDetails:
        """Return `details` with the container's latest health check results added."""
        log = self.runner.health_log(container_id)
        return details if log is None else replace(details, checks=log.results, failed_checks=log.failures)

    async def _allocate_addresses(self, record: ContainerRecord) -> None:
        """Allocate a container's addresses before it starts. If that fails, an auto-remove container is removed."""
        await wait_for_dependencies(self.manager, record.config)
        try:
            networks.check_dependencies_running(record.config, self.runner.status)
            await self.attacher.ensure_addresses(record.id, starts=True)
        except SwarmError:
            if record.config.auto_remove and not record.is_live:
                await self.manager.remove(record.id)
            raise

    def _check_name_available(self, name: str) -> None:
        for record in self.manager.records.values():
            if record.name == name:
                raise SwarmError(
                    Code.ALREADY_EXISTS,
                    f'Conflict. The container name "{name}" is already in use by container "{short_id(record.id)}":'
                    " remove (or rename) that container to be able to reuse that name",
                )

    async def _has_image(self, reference: str) -> bool:
        images = await self.containers.images.open()
        return await images.has_image(reference)

    def _has_healthcheck(self, record: ContainerRecord) -> bool:
        return self.containers.executor.health_plan(lifecycle.to_assignment(record), ()).health is not None
