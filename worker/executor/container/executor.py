"""Runs tasks as containers, through containerd, its shim and an OCI runtime."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.linux import proc
from swarmpy.model.cluster.host_programs import ProgramUse, faults_for
from swarmpy.model.cluster.node import CRUN, RUNTIME_PREFIX
from swarmpy.model.networking import network
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.placement.required_capabilities import program_uses, runtime_use
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.reasons import COMMAND_REASONS, Reason
from swarmpy.util.aio.cancellation import race, run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.units import is_whole_number
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import ExpiringSemaphore, run_disk_write, run_tree_operation
from swarmpy.worker.containerd.types import Mount, ProcessExit, ProcessStatus
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.aborted_starts import AbortedStartTracker
from swarmpy.worker.executor.container.bindings import PortReservations
from swarmpy.worker.executor.container.crun_workarounds import apply_oom_score
from swarmpy.worker.executor.container.exit_watcher import ContainerExitWatcher
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.full_disk import FullDiskRelief, is_out_of_space
from swarmpy.worker.executor.container.hung_shims import SIGNAL_EXIT_BASE, HungShims
from swarmpy.worker.executor.container.image_volumes import ImageVolumes
from swarmpy.worker.executor.container.preparer import ContainerPreparer
from swarmpy.worker.executor.container.probes import ExecProber, hold_probe_fifos, kill_exec_tree
from swarmpy.worker.executor.container.protocols import ContainerdClient, ContainerOutputRetainer, ImageProvider
from swarmpy.worker.executor.container.sent_files import SentFiles
from swarmpy.worker.executor.container.start_errors import (
    BLOCKED_BY_ABORTED_START,
    is_aborted_start_error,
    is_runtime_error,
    is_runtime_refusal,
    is_undeletable,
    translate_start_error,
)
from swarmpy.worker.executor.container.teardown import ContainerTeardown, ignore_not_found
from swarmpy.worker.executor.container.unsaved_files import UnsavedFileTracker
from swarmpy.worker.executor.container.volume_refills import VolumeRefiller
from swarmpy.worker.executor.directories import TaskDirectories, disk_error
from swarmpy.worker.executor.log_source import log_source
from swarmpy.worker.executor.plan import target_ports
from swarmpy.worker.executor.ports import PortPool
from swarmpy.worker.executor.protocol import ExecutorListener, StartedProcess, TaskExitResult, signal_number
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks, build_health_plan
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.health.probers import probe
from swarmpy.worker.host_faults.monitor import ProgramMonitor
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.types import Image, PullEvent
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.sending.source import LogSource
from swarmpy.worker.logs.store import LogStore, TaskLog
from swarmpy.worker.oci.command import build_argv

STARTS_PER_CORE: Final = 4
"""Concurrent container starts per CPU core. A start is mostly CPU-bound: it runs a shim, and runs runc twice."""
PERMIT_EXPIRY_S: Final = 5.0

_OUTPUT_FLUSH_DELAY_S: Final = 0.02
_log = structlog.get_logger()


class ContainerExecutor:
    """The executor for the CONTAINER runtime. `executor.protocol.Executor` documents its methods."""

    def __init__(
        self,
        *,
        client: ContainerdClient,
        images: ImageProvider,
        preparer: ContainerPreparer,
        teardown: ContainerTeardown,
        relief: FullDiskRelief,
        unsaved: UnsavedFileTracker,
        sent: SentFiles,
        image_volumes: ImageVolumes,
        refiller: VolumeRefiller,
        directories: TaskDirectories,
        logs: LogStore,
        outputs: ContainerOutputRetainer,
        ports: PortPool,
        cgroups: CgroupManager,
        unfinished: AbortedStartTracker,
        programs: ProgramMonitor,
        data_addr: str,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """
        Args:
            data_addr: the address of containers on the host network.
        """
        self._client = client
        self._images = images
        self._preparer = preparer
        self._teardown = teardown
        self._relief = relief
        self._unsaved = unsaved
        self._sent = sent
        self._image_volumes = image_volumes
        self._refiller = refiller
        self._directories = directories
        self._logs = logs
        self._outputs = outputs
        self._ports = ports
        self._cgroups = cgroups
        self._aborted_starts = unfinished
        self._programs = programs
        self._data_addr = data_addr
        self._clock = clock
        self._exit_watcher = ContainerExitWatcher(client, clock, rng, process_start_time, self._describe_exit)
        self._probes = ExecProber(client.tasks, kill_exec_tree, self._ping, unfinished.bundles, self._find_runtime)
        self._hung_shims = HungShims(unfinished.bundles, clock)
        self._bindings = PortReservations(ports)
        self.window_sizes: dict[str, tuple[int, int]] = {}
        self._start_semaphore = ExpiringSemaphore(STARTS_PER_CORE * (os.cpu_count() or 1), PERMIT_EXPIRY_S)
        self._configs: dict[str, ImageConfig] = {}
        self._roots: dict[str, tuple[Mount, ...]] = {}  # root mounts of prepared containers that have not started
        self._signalled: set[str] = set()
        self._listener: ExecutorListener | None = None

    async def run(self, listener: ExecutorListener) -> None:
        self._listener = listener
        try:
            with hold_probe_fifos(self._directories.root):
                report = partial(self._exit_watcher.report_exit, listener)
                await race(
                    self._exit_watcher.run(listener), self._hung_shims.watch(self._exit_watcher.pids.items, report)
                )
        finally:
            self._logs.close()

    async def _describe_exit(self, task_id: str, exited: ProcessExit) -> TaskExitResult:
        if exited.status and task_id not in self._signalled:
            # The shim reports the exit before it flushes the last output, which the error message quotes.
            await self._clock.sleep(_OUTPUT_FLUSH_DELAY_S)
        log = self._logs.get(task_id)
        return TaskExitResult(
            exited.status,
            exited.at_s or self._clock.now(),
            oom_limit_bytes=self._cgroups.oom_limit(task_id),
            oom_kills=self._cgroups.oom_kills(task_id),
            last_output=log.last_error_line() if log is not None else "",
            by_signal=exited.status > SIGNAL_EXIT_BASE,
        )

    async def check_programs(self, task: TaskSpec) -> None:
        """Raise an error with the reason PROGRAM_FAULT if a program that the container needs is missing or broken."""
        if (error := await self._programs.find_error(program_uses(task))) is not None:
            raise error

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        await self.check_programs(assignment.version.task)
        async with self._teardown.task_lock(assignment.id):
            await self._relief.refill()
            try:
                return await self._prepare(assignment, held)
            except SwarmError as error:
                if assignment.local or not is_out_of_space(error):
                    raise
                raise await self._relief.explain(assignment, error) from error

    async def _prepare(self, assignment: Assignment, existing_ports: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        container = assignment.version.task.container
        self._preparer.validate(container)
        devices = await self._preparer.resolve_devices(container)
        image = await self._ensure_image(assignment)
        files = self._files(assignment.id)
        result = await self._images.snapshot(assignment.id, image)
        root = self._roots[assignment.id] = result.mounts
        user = await self._preparer.resolve_user(assignment, image, result)
        await run_disk_write(self._create_streams, assignment, (user.uid, user.gid))
        self._open_log(assignment)
        await self._image_volumes.require_names(assignment, image, root)
        assignment = await self._refiller.before_mounting(assignment, files, root)
        mounts = await self._preparer.mounts.prepare(assignment, image, root, (user.uid, user.gid))
        await self._refiller.after_mounting(assignment, files, root)
        mounts = await self._preparer.sync_tmpfs_modes(root, mounts)
        mounts += await self._preparer.provide_secrets_and_configs(assignment, user)
        await self._preparer.apparmor.ensure_loaded()
        ports = self._allocate_ports(assignment, existing_ports)
        try:
            attached = await self._preparer.attach(assignment, files, ports)
            _, _, host_files = attached
            mounts += await self._preparer.provide_archives(assignment, user, files.sent, (*mounts, *host_files))
            mounts += self._sent.mounts(assignment)
            joined = await self._preparer.shared_namespace_paths(assignment)
            spec = self._preparer.build_oci_spec(assignment, image, user, attached, mounts, devices, joined, files)
            await run_disk_write(files.save_spec, spec)
            self._probes.forget(assignment.id)
            await self._preparer.save_record(assignment, image, spec, files)
        except BaseException:
            if not existing_ports:
                self._release_ports(assignment, ports)  # the caller does not know these ports yet
            raise
        return ports

    def _release_ports(self, assignment: Assignment, ports: tuple[HostPort, ...]) -> None:
        if assignment.local:
            self._bindings.release(assignment, ports)
        else:
            self._ports.release(ports)

    async def create(self, assignment: Assignment) -> Image:
        """Create a standalone container's snapshot, volumes and record without starting it. Return its image.

        Raises:
            SwarmError: as for `prepare`.
        """
        self._preparer.validate(assignment.version.task.container)
        async with self._teardown.task_lock(assignment.id):
            image = await self._ensure_image(assignment)
            root = await self._images.snapshot(assignment.id, image)
            await self._preparer.mounts.create_volumes(assignment, image, root.mounts)
            await self._preparer.save_record(assignment, image, {}, self._files(assignment.id))
        return image

    async def _ensure_image(self, assignment: Assignment) -> Image:
        """Return the task's image and save its config. A standalone container keeps its original image."""
        files = self._files(assignment.id)
        image = files.image() if assignment.local else None
        if image is None:
            image = await self._preparer.ensure_image(assignment, partial(self._on_pull_event, assignment.id))
            if assignment.continues:  # its predecessor's layer is of use only on the same image
                image = self._files(assignment.continues).intact_image() or image
            build_argv(assignment.version.task.container, image.config)  # validate before creating anything
            await run_disk_write(self._save_image, assignment, image)
        self._configs[assignment.id] = image.config
        return image

    def _save_image(self, assignment: Assignment, image: Image) -> None:
        self._directories.create(assignment.id, None)
        files = self._files(assignment.id)
        files.create_directory()
        files.save_image(image, durable=assignment.local)

    def _create_streams(self, assignment: Assignment, owner: tuple[int, int]) -> None:
        try:
            self._logs.create_files(assignment.id, owner)
        except OSError as error:
            raise disk_error(Path(error.filename or self._directories.task_dir(assignment.id)), error) from error
        if assignment.stdin:
            self._files(assignment.id).stdin_fifo()

    def _on_pull_event(self, task_id: str, event: PullEvent) -> None:
        if self._listener is not None and (event.trouble or event.is_progress):
            self._listener.delayed(task_id, event.trouble)

    def _allocate_ports(self, assignment: Assignment, existing_ports: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        """Allocate the task's host ports. On the host network, these are its target ports."""
        if assignment.local:
            return self._bindings.reserve(assignment, existing_ports)
        if existing_ports:
            self._ports.mark_allocated(existing_ports)
            return existing_ports
        ports = assignment.version.ports
        if on_host_network(assignment):
            return target_ports(ports)
        return self._ports.allocate(ports, are_forwarded=True)

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        task_id = assignment.id
        log = self._open_log(assignment)
        await self._outputs.hold(task_id)
        root = self._roots.pop(task_id, None) or await self._images.mounts(task_id)
        await self._image_volumes.take_over(assignment, self._files(task_id))
        hidden_files = await self._refiller.refill(assignment, self._files(task_id), root)
        hidden_files = "; ".join(filter(None, (await self._sent.attach(assignment), hidden_files)))
        async with self._start_semaphore.acquire():
            try:
                pid = await self._create_task(assignment, root, log)
                started = await self._start_created_task(task_id, pid)
            except SwarmError as error:
                if error.code is not Code.ALREADY_EXISTS or is_aborted_start_error(error):
                    raise await self._explain_failed_start(assignment, error) from error
                started = await self._resume_start(task_id)
            self._aborted_starts.forget(task_id)
            return replace(started, hidden_files=hidden_files)

    async def _create_task(self, assignment: Assignment, root: tuple[Mount, ...], log: TaskLog) -> int:
        """Create the containerd task and return its PID. If crun is the default and fails, runc gets one try."""
        task_id, container, files = assignment.id, assignment.version.task.container, self._files(assignment.id)
        create = partial(
            self._client.tasks.create,
            task_id,
            rootfs=root,
            stdin=str(files.stdin_fifo()) if assignment.stdin else "",
            stdout=str(log.fifo(Stream.STDOUT)),
            stderr="" if container.tty else str(log.fifo(Stream.STDERR)),
            terminal=container.tty,
        )
        try:
            return await create()
        except SwarmError as error:
            if container.isolation.runtime or not is_runtime_refusal(error) or not files.crun_marker.exists():
                raise
            _log.info("crun_failed_trying_runc", task=task_id, error=error.message)
        await self._aborted_starts.clear(task_id)  # the next start would otherwise reuse the shim that is exiting
        await run_to_completion(self._preparer.switch_to_runc(task_id, files))
        return await create()

    async def _explain_failed_start(self, assignment: Assignment, error: SwarmError) -> SwarmError:
        """Return the error for a failed start. If a program on the node, such as runc, is broken, report that."""
        if translate_start_error(error).reason not in COMMAND_REASONS:
            uses = program_uses(assignment.version.task)
            may_be_mismatch = not error.retryable and not is_runtime_error(error)
            if (fault := await self._programs.diagnose(uses, has_failed_start=may_be_mismatch)) is not None:
                self._aborted_starts.mark_suspect(assignment.id)
                # Keep the error retryable if it was. After a timeout the container may be running, so the task must not
                # fail and be given to another node.
                return SwarmError(fault.code, fault.message, retryable=error.retryable, reason=fault.reason)
        return await self._aborted_starts.translate_error(assignment.id, error)

    async def find_shared_storage(self, assignment: Assignment) -> str:
        if (spec := self._files(assignment.id).spec()) is None:
            return "its mounts are unknown"
        return await self._preparer.mounts.find_shared_storage(assignment, spec.get("mounts", ()))

    async def reset(self, assignment: Assignment) -> None:
        await self._tear_down(self._teardown.reset, assignment.id)
        self._signalled.discard(assignment.id)
        self._exit_watcher.erase(assignment.id)

    async def _tear_down(self, step: Callable[[str], Awaitable[None]], task_id: str) -> None:
        """Run a teardown step. If the container's runtime is gone, clean up without it, and raise a retryable error."""
        try:
            await step(task_id)
        except SwarmError as error:
            if not is_undeletable(error):
                raise
            await self._aborted_starts.clear(task_id)
            raise SwarmError(Code.UNAVAILABLE, error.message) from error

    async def name_image_volumes(self, assignment: Assignment) -> tuple[str, ...]:
        async with self._teardown.task_lock(assignment.id):
            # Rename the volumes first, before a successor task creates empty volumes under the new names.
            names = await self._image_volumes.rename_for_running_task(assignment, self._files(assignment.id))
            config, root = self.image_config(assignment.id), await self._images.mounts(assignment.id)
            await self._refiller.record_origins(assignment, names, self._files(assignment.id), root)
            return await self._image_volumes.unnamed_paths(assignment, config.volumes if config else (), root)

    async def _start_created_task(self, task_id: str, pid: int) -> StartedProcess:
        """Start the program of a created containerd task, whose init process is waiting."""
        started = StartedProcess(pid, process_start_time(pid))
        self._exit_watcher.track(task_id, pid)  # track the process before it can exit
        if (files := self._files(task_id)).crun_marker.exists() and (spec := files.spec()) is not None:
            apply_oom_score(pid, spec["process"])
        size = self.window_sizes.pop(task_id, None)
        if size is not None:
            await self._client.tasks.resize(task_id, *size)
        await self._client.tasks.start(task_id)
        # Track the process again. The exit watcher may have begun to list the containers during the start, and that
        # list may lack this process.
        self._exit_watcher.track(task_id, pid)
        return started

    async def _resume_start(self, task_id: str) -> StartedProcess:
        """Finish starting a containerd task that an earlier attempt created, unless containerd is rolling it back."""
        self._aborted_starts.mark_suspect(task_id)
        try:
            return await self._start_existing_task(task_id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise await self._aborted_starts.translate_error(task_id, error) from error
            # The shim has no container. containerd 1.6 keeps such a shim after a restart.
            await self._aborted_starts.handle_conflict(task_id)
            raise SwarmError(Code.UNAVAILABLE, BLOCKED_BY_ABORTED_START) from error

    async def _start_existing_task(self, task_id: str) -> StartedProcess:
        process = await self._client.tasks.get(task_id)
        if process.status is ProcessStatus.UNKNOWN:  # the PID is unknown too, and is needed to match the exit event
            raise SwarmError(Code.UNAVAILABLE, "the container's status is not known yet: its shim is busy")
        self._exit_watcher.track(task_id, process.pid)
        if process.status is ProcessStatus.CREATED:
            return await self._start_created_task(task_id, process.pid)
        if process.status is ProcessStatus.STOPPED and self._listener is not None:
            await self._exit_watcher.report_exit(
                self._listener, task_id, process.exited or ProcessExit(0, self._clock.now())
            )
        return StartedProcess(process.pid, process_start_time(process.pid))

    def stop_signal(self, assignment: Assignment) -> int:
        wanted = assignment.version.task.container.stop_signal
        config = self.image_config(assignment.id)
        return signal_number(wanted or (config.stop_signal if config is not None else ""))

    async def signal(self, task_id: str, number: int) -> bool:
        self._signalled.add(task_id)
        try:
            delivered = await self._client.tasks.kill(task_id, number)
        except SwarmError as error:
            is_unsupervised = bool(faults_for(self._programs.faults, [ProgramUse.SUPERVISION]))
            is_hung = error.code is Code.DEADLINE_EXCEEDED or is_unsupervised
            if not is_hung or not await self._signal_without_shim(task_id, number):
                raise
            return True
        if delivered and number == signal.SIGKILL:
            await ignore_not_found(self._resume_if_paused(task_id))
        return delivered

    async def _signal_without_shim(self, task_id: str, number: int) -> bool:
        """Signal a container although its shim or containerd hangs. Return False if nothing is known of its process."""
        if (pid := self._exit_watcher.pids.get(task_id)) is None:
            return False
        if self._hung_shims.signal(task_id, pid, number):
            return True
        if not pid or proc.read_stat(pid) is not None:
            return False
        if number == signal.SIGKILL and self._listener is not None:  # the grace period has passed without an exit event
            problem = "exit status lost: containerd or the container's shim does not respond"
            self._listener.exited(task_id, TaskExitResult.lost(self._clock.now(), problem))
            await self._hung_shims.kill_shim(task_id)
        return True

    async def _resume_if_paused(self, task_id: str) -> None:
        """Resume a paused container so that SIGKILL takes effect."""
        process = await self._client.tasks.get(task_id)
        if process.status is ProcessStatus.PAUSED:
            await self._client.tasks.resume(task_id)

    def health_plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        container = assignment.version.task.container
        config = self.image_config(assignment.id)
        default = None if config is None else config.healthcheck
        ports = () if config is None else (port.removesuffix("/tcp") for port in config.exposed_ports)
        exposed = frozenset(map(int, filter(is_whole_number, ports)))
        result = build_health_plan(container, target_ports(host_ports), image=default, exposed=exposed, any_port=True)
        return (
            TaskHealthChecks(result.health) if assignment.local else result
        )  # standalone containers have no readiness

    async def probe(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        files = self._files(assignment.id)
        if check.kind in (HealthCheckKind.COMMAND, HealthCheckKind.SHELL):
            try:
                return await self._run_check_command(assignment, files, check)
            except SwarmError as error:
                # A full disk or a broken program is the node's fault, so it must not fail the health check. A
                # replacement task could not start here either.
                if is_out_of_space(error) or error.reason is Reason.PROGRAM_FAULT:
                    raise SwarmError(Code.UNAVAILABLE, error.message) from error
                raise
        attachment = files.attachment()
        address = attachment.address if attachment is not None and attachment.address else self._data_addr
        result = await probe(check, address, attachment.netns if attachment is not None else "")
        is_excused = not result.passed and faults_for(self._programs.faults, [ProgramUse.DISK])
        return replace(result, is_nodes_fault=True) if is_excused else result

    async def _run_check_command(
        self, assignment: Assignment, files: ContainerFiles, check: HealthCheckConfig
    ) -> ProbeResult:
        uses = (f"{RUNTIME_PREFIX}{CRUN}" if files.crun_marker.exists() else runtime_use(assignment.version.task),)
        if (error := await self._programs.find_error(uses)) is not None:
            raise error
        result = await self._probes.run(assignment.id, files, check)
        if result.code is None:  # the command did not start
            if (error := await self._programs.diagnose(uses)) is not None:
                raise error
            if await self._relief.is_disk_full():  # the error may not say so, because runc cannot write its log
                raise SwarmError(Code.UNAVAILABLE, f"the disk is full, and {result.output}")
        return result

    async def _ping(self) -> None:
        await self._client.containers.list("id==none")

    async def _find_runtime(self, task_id: str) -> tuple[str, ...]:
        """Return the program and the global options with which a container's shim runs its runtime, if known."""
        program = (await self._client.containers.get(task_id)).runc.binary_name
        return (program, "--root", str(self._aborted_starts.runtime_root)) if program else ()

    def network_namespace(self, task_id: str) -> Path | None:
        """Return the path of a task's network namespace; None if the task has no namespace of its own."""
        attachment = self._files(task_id).attachment()
        return Path(attachment.netns) if attachment is not None and attachment.netns else None

    def reattach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        if assignment.local:
            self._bindings.restore(assignment, host_ports)
        else:
            self._ports.mark_allocated(host_ports)
        self._aborted_starts.mark_suspect(assignment.id)  # the previous worker may have died during the start
        self._reopen_log(assignment)

    def _reopen_log(self, assignment: Assignment) -> None:
        try:
            self._directories.create(assignment.id, None)
            self._open_log(assignment, is_running=True)
        except SwarmError as error:
            # The task keeps running without a log, as it would on a full disk.
            _log.error("container_log_reopen_failed", task=assignment.id, error=str(error))

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        if self._logs.is_unfinished(assignment.id):
            self._reopen_log(assignment)
        with self._unsaved.announce_rescue(assignment):
            await self._sent.take_copies(assignment)
            await self._tear_down(self._teardown.release, assignment.id)
            await self._aborted_starts.ensure_rolled_back(assignment.id)
            await self._sent.detach(assignment, will_return=assignment.id not in self._signalled)
            await self._image_volumes.carry_over(assignment, self._files(assignment.id))
            await self._unsaved.rescue(assignment)
        if writable_archives(assignment.version.task.container):
            await run_tree_operation(self._files(assignment.id).sent.delete)
        await self._image_volumes.rename_for_stopped_task(assignment)
        await self._relief.after_release(assignment, was_stopped=assignment.id in self._signalled)
        self._release_ports(assignment, host_ports)
        self._forget(assignment.id)

    async def remove(self, task_id: str) -> None:
        try:
            await self._teardown.remove(task_id)
        except SwarmError as error:
            if not is_out_of_space(error):
                raise
            await self._relief.unblock_removal(task_id)
            await self._teardown.remove(task_id)
        self._forget(task_id)

    def image_config(self, task_id: str) -> ImageConfig | None:
        """Return the config of the task's image, or None if the task has not been prepared.

        Raises:
            SwarmError: CORRUPT if the saved config is damaged.
        """
        if task_id not in self._configs:
            config = self._files(task_id).image_config()
            if config is None:
                return None
            self._configs[task_id] = config
        return self._configs[task_id]

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        await self._teardown.sweep(is_known)
        await self._relief.refill()

    def _forget(self, task_id: str) -> None:
        self._configs.pop(task_id, None)
        self._probes.forget(task_id)
        self._roots.pop(task_id, None)
        self._signalled.discard(task_id)
        self._aborted_starts.forget(task_id)
        self._exit_watcher.erase(task_id)

    def _files(self, task_id: str) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task_id))

    def _open_log(self, assignment: Assignment, *, is_running: bool = False) -> TaskLog:
        files, driver = self._files(assignment.id), self._logs.driver_for(assignment)

        def source() -> LogSource:
            return log_source(assignment, files.image(), files.prepared_at())

        try:
            return self._logs.open(assignment.id, driver, source, runs=is_running)
        except OSError as error:
            raise disk_error(self._directories.task_dir(assignment.id), error) from error


def on_host_network(assignment: Assignment) -> bool:
    """Return whether the task uses the host's network namespace."""
    return any(attachment.target == network.HOST for attachment in assignment.version.task.networks)


def process_start_time(pid: int) -> int:
    """Return a process's start time in clock ticks since boot, or 0 if it no longer exists."""
    stat = proc.read_stat(pid)
    return stat.start_time if stat is not None else 0
