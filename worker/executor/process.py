"""Runs tasks as plain processes of this node, started by the task host."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from signal import SIGKILL
from typing import Any, Final

import structlog
from msgspec import structs

from swarmpy.errors import Code, SwarmError, not_supported
from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.util.ids import short_id
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import ExpiringSemaphore, run_disk_write, run_tree_operation
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.protocols import TaskNetworking
from swarmpy.worker.executor.directories import TaskDirectories, disk_error
from swarmpy.worker.executor.log_source import log_source
from swarmpy.worker.executor.plan import ProcessLaunchParams, has_own_network, plan_process, target_ports
from swarmpy.worker.executor.ports import PortPool
from swarmpy.worker.executor.protocol import ExecutorListener, StartedProcess, TaskExitResult, signal_number
from swarmpy.worker.executor.task_host_connection import TaskHost, TaskHostConnection, to_exit
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks, build_health_plan
from swarmpy.worker.health.probe import ProbeResult, timeout_result
from swarmpy.worker.health.probers import probe
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.store import LogStore, TaskLog
from swarmpy.worker.machine.listening_ports import listeners, listeners_in_session, ports_in_session
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.network.attachment import Attachment
from swarmpy.worker.secrets.files import FileReader, TaskSecretAndConfigFiles
from swarmpy.worker.taskhost.client import ExecRequest, StartRequest, TaskExit
from swarmpy.worker.volume.shared_storage import find_shared_mount

MAX_CONCURRENT_PROBES: Final = 32
PERMIT_EXPIRY_S: Final = 1.0
"""A check command that runs longer than this is assumed to be blocked, and frees its concurrency slot."""

_MAX_OUTPUT_BYTES: Final = 4096
_UMASK: Final = 0o022
_log = structlog.get_logger()


class ProcessExecutor:
    """The executor for the PROCESS runtime. `swarmpy.worker.executor.protocol.Executor` documents its methods."""

    def __init__(
        self,
        *,
        connection: TaskHostConnection,
        directories: TaskDirectories,
        logs: LogStore,
        ports: PortPool,
        cgroups: CgroupManager,
        files: TaskSecretAndConfigFiles,
        node: Callable[[], NodeInfoForTasks],
        may_switch: bool,
        networks: TaskNetworking | None = None,
    ) -> None:
        """
        Args:
            node: returns the current node details that are exposed to tasks.
            may_switch: whether the task host can start processes as other users.
            networks: attaches tasks to networks; None if this node does not support that.
        """
        self._connection = connection
        self._directories = directories
        self._logs = logs
        self._ports = ports
        self._cgroups = cgroups
        self._files = files
        self._node = node
        self._can_switch_user = may_switch
        self._networks = networks
        self._probe_semaphore = ExpiringSemaphore(MAX_CONCURRENT_PROBES, PERMIT_EXPIRY_S)

    async def run(self, listener: ExecutorListener) -> None:
        try:
            await self._connection.run(listener, self._describe_exit)
        finally:
            self._logs.close()

    def _describe_exit(self, task_id: str, ended: TaskExit) -> TaskExitResult:
        log = self._logs.get(task_id)
        text = log.last_error_line() if log is not None else ""
        limit_bytes, kills = self._cgroups.oom_limit(task_id), self._cgroups.oom_kills(task_id)
        return replace(to_exit(ended), oom_limit_bytes=limit_bytes, oom_kills=kills, last_output=text)

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        process = self._plan_without_secrets(assignment, held)  # validate before creating anything
        identity = process.identity
        owner = (identity.uid, identity.gid or 0) if identity.uid is not None else None
        await run_disk_write(self._create_files, assignment.id, owner)
        self._open_log(assignment)
        await self._files.provide(assignment, owner, FileReader(identity.uid or 0, identity.gid or 0, identity.groups))
        self._cgroups.create(assignment.id, assignment.version.task.limits)
        if held:
            self._ports.mark_allocated(held)
        ports = held or self._ports.allocate(assignment.version.ports, are_forwarded=has_own_network(assignment))
        if has_own_network(assignment):
            try:
                await self._attach(assignment, ports)
            except BaseException:
                if not held:
                    self._ports.release(ports)  # the caller does not know these ports yet
                raise
        return ports

    def _create_files(self, task_id: str, owner: tuple[int, int] | None) -> None:
        self._directories.create(task_id, owner)
        try:
            self._logs.create_files(task_id, owner)
        except OSError as error:
            raise disk_error(self._directories.task_dir(task_id), error) from error

    async def _attach(self, assignment: Assignment, ports: tuple[HostPort, ...]) -> None:
        """Attach the task to its networks and write its hostname, hosts and resolv.conf files."""
        if self._networks is None:
            raise not_supported("attaching a process to networks on this node, which does not run as root")
        await run_disk_write(self._write_host_files, assignment, await self._networks.attach(assignment, ports))

    def _write_host_files(self, assignment: Assignment, attachment: Attachment) -> None:
        files = self._container_files(assignment.id)
        files.create_directory()
        files.save_attachment(attachment)
        hostname = short_id(assignment.id)
        files.write_host_files(hostname, attachment, assignment.version.task.container.hosts)

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        process = self._plan(assignment, host_ports)
        log = self._open_log(assignment)
        request = StartRequest(
            id=assignment.id,
            argv=process.argv,
            env=process.env,
            cwd=process.cwd,
            uid=process.identity.uid,
            gid=process.identity.gid,
            groups=process.identity.groups,
            stdout=str(log.fifo(Stream.STDOUT)),
            stderr=str(log.fifo(Stream.STDERR)),
            ulimits=process.ulimits,
            cgroup_procs=self._cgroups.procs_files(assignment.id),
            oom_score_adj=process.oom_score_adj,
            **self._netns_fields(assignment),
        )
        host = self._connection.host
        try:
            started = await host.start(request)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            return await find_started_process(host, assignment.id)
        return StartedProcess(started.pid, started.start_time)

    async def find_shared_storage(self, assignment: Assignment) -> str:
        workdir = assignment.version.task.container.workdir  # a process has no mounts
        return await find_shared_mount([workdir] if workdir else [])

    async def reset(self, assignment: Assignment) -> None:
        await self._kill_leftover(assignment.id)
        await self._cgroups.remove(assignment.id)  # this kills escaped processes, and resets the OOM kill count
        self._cgroups.create(assignment.id, assignment.version.task.limits)
        await self._connection.host.forget(assignment.id)

    async def name_image_volumes(self, assignment: Assignment) -> tuple[str, ...]:
        return ()

    def stop_signal(self, assignment: Assignment) -> int:
        return signal_number(assignment.version.task.container.stop_signal)

    async def signal(self, task_id: str, number: int) -> bool:
        return await self._connection.host.signal(task_id, number)

    async def _kill_leftover(self, task_id: str) -> None:
        """Kill a task's process that this worker did not know about, for example because the task's record was lost.

        Raises:
            SwarmError: UNAVAILABLE until it has exited.
        """
        try:
            was_running = await self.signal(task_id, SIGKILL)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
        else:
            if was_running:
                raise SwarmError(Code.UNAVAILABLE, f"task {task_id} has ended, but its process is still being killed")

    def health_plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskHealthChecks:
        ports = target_ports(host_ports) if has_own_network(assignment) else host_ports
        return build_health_plan(assignment.version.task.container, ports)

    async def probe(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        if check.kind in (HealthCheckKind.TCP, HealthCheckKind.HTTP):
            attachment = self._attachment(assignment)
            address = attachment.address if attachment is not None else self._node().data_addr
            result = await probe(check, address, attachment.netns if attachment is not None else "")
            check_ports = not result.passed
        else:
            async with self._probe_semaphore.acquire():
                result = await self._probe_command(assignment, host_ports, check)
            check_ports = result.passed
        if not check_ports or has_own_network(assignment):
            return result
        if check.explain and (leader := await self._leader_pid(assignment.id)):
            result = replace(result, listeners=await asyncio.to_thread(listeners_in_session, leader))
        return replace(result, ports=await self._detect_actual_ports(assignment.id, host_ports))

    async def _leader_pid(self, task_id: str) -> int:
        return next((row.pid for row in await self._connection.host.tasks() if row.id == task_id), 0)

    async def _detect_actual_ports(self, task_id: str, assigned: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        """Return corrected host ports if the program ignores `PORT` and listens on its target ports, otherwise ().

        Host-mode ports are never changed, because the user chose them.
        """
        targets = {p.target for p in assigned if p.transport is Transport.TCP and not p.address and p.port != p.target}
        sockets = listeners(targets) if targets else {}
        leader = await self._leader_pid(task_id) if sockets else 0
        actual = await asyncio.to_thread(ports_in_session, leader, sockets) if leader else frozenset()
        if not actual:
            return ()
        found = tuple(
            structs.replace(p, port=p.target) if p.target in actual and not p.address else p for p in assigned
        )
        self._ports.release(set(assigned).difference(found))
        self._ports.mark_allocated(found)
        _log.info("task_listens_on_target_ports", task=task_id, ports=sorted(actual))
        return found

    async def _probe_command(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], check: HealthCheckConfig
    ) -> ProbeResult:
        """Run a check command with the task's environment, working directory, user and cgroups.

        Raises:
            SwarmError: UNAVAILABLE if the task host is down or overloaded. This is not a failed check.
        """
        try:
            process = self._plan(assignment, host_ports)
            request = ExecRequest(
                argv=check.argv,
                env=process.env,
                cwd=process.cwd,
                uid=process.identity.uid,
                gid=process.identity.gid,
                groups=process.identity.groups,
                cgroup_procs=self._cgroups.procs_files(assignment.id),
                timeout_s=check.timeout_s,
                max_output=_MAX_OUTPUT_BYTES,
                **self._netns_fields(assignment),
            )
            result = await self._connection.host.exec(request)
        except SwarmError as error:
            if error.code in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
                raise SwarmError(Code.UNAVAILABLE, error.message) from error
            return ProbeResult(False, f"the check could not be run: {error.message}")
        output = result.output.strip()
        if result.timed_out:
            return timeout_result(check, output)
        text = output or f"the check exited with code {result.exit_code}"
        return ProbeResult(result.exit_code == 0, text, code=result.exit_code)

    def exec_program(
        self, assignment: Assignment, host_ports: tuple[HostPort, ...], command: Sequence[str], user: str, workdir: str
    ) -> dict[str, Any]:
        """Return the `ProgramSpec` arguments that run `command` with a task's settings.

        Args:
            user, workdir: override the task's, unless empty.

        Raises:
            SwarmError: the command, the user or the directory does not exist.
        """
        version = assignment.version
        container = structs.replace(version.task.container, command=tuple(command), args=())
        container = structs.replace(container, workdir=workdir or container.workdir)
        if user:
            container = structs.replace(container, user=user, groups=())
        version = structs.replace(version, task=structs.replace(version.task, container=container))
        process = self._plan(structs.replace(assignment, version=version), host_ports)
        return {
            "argv": process.argv,
            "env": process.env,
            "cwd": process.cwd,
            "uid": process.identity.uid,
            "gid": process.identity.gid,
            "groups": process.identity.groups,
            "umask": _UMASK,
            "rlimits": process.ulimits,
            "cgroup_procs": self._cgroups.procs_files(assignment.id),
            "oom_score_adj": process.oom_score_adj,
            **self._netns_fields(assignment),
        }

    def reattach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        self._ports.mark_allocated(host_ports)
        self._reopen_log(assignment)

    def _reopen_log(self, assignment: Assignment) -> None:
        try:
            self._directories.create(assignment.id, None)
            self._open_log(assignment, is_running=True)
        except SwarmError as error:
            # The task keeps running without a log, as it would on a full disk.
            _log.error("task_log_reopen_failed", task=assignment.id, error=str(error))

    async def release(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> None:
        await self._kill_leftover(assignment.id)
        if self._logs.is_unfinished(assignment.id):
            self._reopen_log(assignment)
        await self._logs.finish(assignment.id)
        if has_own_network(assignment):
            await self._detach(assignment.id)
        self._files.release(assignment.id)
        await self._cgroups.remove(assignment.id)
        await self._connection.host.forget(assignment.id)
        self._ports.release(host_ports)  # last, so that a retry cannot free ports that another task now has

    async def remove(self, task_id: str) -> None:
        await self._kill_leftover(task_id)
        await self._logs.finish(task_id)
        await self._detach(task_id)
        self._files.release(task_id)
        await self._cgroups.remove(task_id)
        await self._connection.host.forget(task_id)
        await run_tree_operation(self._directories.remove, task_id)

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        for task_id in self._directories.list_names():
            if not is_known(task_id):  # checked per task, since new ones may be assigned meanwhile
                await run_tree_operation(self._directories.remove, self._directories.rename_for_removal(task_id))
        self._files.sweep(is_known)
        await self._cgroups.sweep(is_known)
        if self._networks is not None:
            await self._networks.sweep(is_known)

    async def _detach(self, task_id: str) -> None:
        if self._networks is not None:
            await self._networks.detach(task_id)

    def _container_files(self, task_id: str) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task_id))

    def _attachment(self, assignment: Assignment) -> Attachment | None:
        """Return the task's network attachment, or None if it uses the host network.

        Raises:
            SwarmError: CORRUPT if the attachment file is unreadable. The task must not fall back to the host network.
        """
        if not has_own_network(assignment):
            return None
        attachment = self._container_files(assignment.id).attachment()
        if attachment is None:
            message = f"the network of task {assignment.id} is unknown: its attachment file is missing or corrupt"
            raise SwarmError(Code.CORRUPT, message)
        return attachment

    def _netns_fields(self, assignment: Assignment) -> dict[str, Any]:
        """Return the request fields that give a program the task's network namespace, hosts and resolv.conf."""
        attachment = self._attachment(assignment)
        if attachment is None:
            return {}
        names = ("/etc/hosts", "/etc/resolv.conf")
        host_files_dir = self._container_files(assignment.id).host_files_dir
        return {"netns": attachment.netns, "binds": {name: str(host_files_dir / Path(name).name) for name in names}}

    def _open_log(self, assignment: Assignment, *, is_running: bool = False) -> TaskLog:
        try:
            driver = self._logs.driver_for(assignment)
            return self._logs.open(assignment.id, driver, partial(log_source, assignment), runs=is_running)
        except OSError as error:
            raise disk_error(self._directories.task_dir(assignment.id), error) from error

    def _plan(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> ProcessLaunchParams:
        process = self._plan_without_secrets(assignment, host_ports)
        return replace(process, env={**process.env, **self._files.variables(assignment)})

    def _plan_without_secrets(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> ProcessLaunchParams:
        return plan_process(
            assignment,
            host_ports,
            self._node(),
            self._directories.work_dir(assignment.id),
            self._files.directory(assignment.id),
            may_switch=self._can_switch_user,
        )


async def find_started_process(host: TaskHost, task_id: str) -> StartedProcess:
    """Return the process started by an earlier attempt whose response was lost or late.

    Raises:
        SwarmError: UNAVAILABLE if it is still starting, which can take long on a busy machine.
    """
    for row in await host.tasks():
        if row.id == task_id:
            return StartedProcess(row.pid, row.start_time)
    raise SwarmError(Code.UNAVAILABLE, "the process is still starting: this node is very busy")
