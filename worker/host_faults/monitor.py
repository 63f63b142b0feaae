"""Tracks the faults of this node: programs that are unusable, such as containerd or runc, and its disk."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.daemon import haproxy
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.cluster.host_programs import (
    CONTAINERD_USES,
    DISK,
    ProgramFault,
    ProgramUse,
    describe_faults,
    describe_repair,
    explain_faults,
    faults_for,
)
from swarmpy.reasons import Reason
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, until_tick_s, wait_with_timeout
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.containerd.instance import ContainerdInstance
from swarmpy.worker.host_faults import packages, table
from swarmpy.worker.host_faults.containerd import ContainerdObservation, ContainerdRestartPolicy
from swarmpy.worker.host_faults.disk import NodeDisks
from swarmpy.worker.host_faults.installed import InstalledProgram
from swarmpy.worker.host_faults.running import (
    ListenerCache,
    ProcessState,
    inspect_process,
    is_downgrade,
    is_working,
    listener_pid,
    process_search_path,
)
from swarmpy.worker.host_faults.shims import find_hung_shims
from swarmpy.worker.host_faults.table import Program

CHECK_INTERVAL_S: Final = 5.0
UPGRADE_CHECK_INTERVAL_S: Final = 1.0
"""The check interval while a restart of containerd is pending or has just happened."""
TEST_WAIT_S: Final = 3.0
"""How long a periodic check waits for the test runs of the host's programs.

The wait is short, because the node connects to the managers only after its first check.
"""
PING_INTERVAL_S: Final = 10.0
PING_WAIT_S: Final = 4.0
"""After this long without a response, containerd's silence is measured."""
MARK_RETRY_S: Final = 60.0
KNOWN_PROGRAMS_FILE: Final = "worker/known-programs"
"""Lists the programs ever found on this node. A missing optional program is a fault only if it is listed here."""

NO_HAPROXY: Final = "HAProxy is not installed, so this node serves no routes (Debian package: haproxy)"

_OUTDATED_HAPROXY: Final = ProgramFault(
    "haproxy",
    "was updated, and the old version keeps serving until it is restarted",
    action="run `swarmpy system restart-haproxy`, which loses no request",
)
_log: Final = structlog.get_logger()


class ProgramMonitor:
    """Watches the host's programs and disk, and has the node's own containerd restarted after an upgrade or a hang.

    Attributes:
        faults: the current faults, once `is_checked` is set.
        can_serve_routes: HAProxy is usable, or is still running.
    """

    def __init__(
        self,
        programs: Sequence[Program],
        state_dir: Path,
        containerd: ContainerdInstance | None,
        restart_containerd: Callable[[], Awaitable[None]],
        clock: Clock,
        environ: Mapping[str, str] = os.environ,
        *,
        disks: NodeDisks | None = None,
        ping_containerd: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        """
        Args:
            programs: includes HAProxy.
            containerd: None on a node without containers.
            disks: None leaves the disk unwatched.
            ping_containerd: makes a request that involves no shim and no write, with a deadline. None sends none.
        """
        self._installed = {program.name: InstalledProgram(program, environ) for program in programs}
        self._known_path = state_dir / KNOWN_PROGRAMS_FILE
        self._haproxy_sockets = [state_dir / "run" / name for name in (haproxy.SOCKET, haproxy.PROXY_PROTOCOL_SOCKET)]
        self._containerd_state = state_dir / "run" / "containerd"
        self._writer = BackgroundWriter()
        self._known = _read_names(self._known_path)
        socket_path = None if containerd is None else containerd.socket
        self._listener = None if socket_path is None else ListenerCache(socket_path)
        is_own = containerd is not None and containerd.private
        self._containerd = ContainerdRestartPolicy(str(socket_path), is_own=is_own)
        self._restart_containerd, self._clock = restart_containerd, clock
        self._disks, self._ping_containerd = disks, ping_containerd
        self._unanswered_since_s = math.inf
        self._retested_s: dict[str, float] = {}
        self._marking_fault: ProgramFault | None = None
        self._is_downgrade: dict[object, bool] = {}  # keyed by fingerprint; holds only the latest files
        self._was_outdated = False
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()
        self.is_checked = asyncio.Event()
        self.faults: tuple[ProgramFault, ...] = ()
        self.can_serve_routes = False

    @property
    def routes_problem(self) -> str:
        """Why the node cannot serve routes, with the fix; empty if it can."""
        return "" if self.can_serve_routes else self.haproxy_problem or NO_HAPROXY

    @property
    def haproxy_problem(self) -> str:
        """Why the installed HAProxy cannot serve routes, with the fix.

        Empty if HAProxy works, and also if it is not installed, which may be the administrator's choice.
        """
        faults = faults_for(self.faults, table.HAPROXY.uses)
        is_unusable = faults and not self.can_serve_routes and self._installed[table.HAPROXY.name].path
        return (
            f"{describe_faults(faults)}, so this node serves no routes: {describe_repair(faults)}"
            if is_unusable
            else ""
        )

    def warnings(self) -> list[str]:
        """Return a warning for each fault in a program that every node needs.

        Only the managers know whether this node needs the optional programs.
        """
        optional = {ProgramUse.INIT, ProgramUse.MESH, ProgramUse.TRANSFERS, ProgramUse.BACKUPS}
        if not self.can_serve_routes:  # the node's route status already reports `haproxy_problem`
            optional.add(ProgramUse.ROUTES)
        return [explain_faults([fault]) for fault in self.faults if optional.isdisjoint(fault.uses)]

    async def run(self) -> None:
        """Check the programs periodically, until cancelled.

        A test that is slow or hangs keeps running in the background, and a later check reports its result.
        """
        async with asyncio.TaskGroup() as group:
            if self._disks is not None:
                group.create_task(self._disks.run())
            if self._listener is not None and self._ping_containerd is not None:
                group.create_task(self._keep_pinging(self._ping_containerd))
            while True:
                self._follow_external_path()
                tests = [
                    group.create_task(installed.test())
                    for installed in self._installed.values()
                    if not installed.is_testing and (installed.is_broken or installed.has_changed)
                ]
                if tests:
                    await wait_with_timeout(self._clock, TEST_WAIT_S, asyncio.wait(tests))
                with attempt(Activity.HOST_CHECKS, "programs"):
                    await self._update_faults()
                self.is_checked.set()
                idle_s = until_tick_s(self._clock, CHECK_INTERVAL_S)
                await self._clock.sleep(UPGRADE_CHECK_INTERVAL_S if self._containerd.is_waiting else idle_s)

    async def _keep_pinging(self, ping: Callable[[], Awaitable[object]]) -> None:
        """Send containerd a request now and then. Any response counts, also an error."""
        while True:
            await self._clock.sleep(until_tick_s(self._clock, PING_INTERVAL_S))
            self._unanswered_since_s = self._clock.monotonic()
            while not await _gets_response(ping):
                await self._clock.sleep(UPGRADE_CHECK_INTERVAL_S)
            self._unanswered_since_s = math.inf

    async def keep_packages(self) -> None:
        """Protect the programs' packages from `apt-get autoremove`, at first and whenever a program changes."""
        await self.is_checked.wait()
        marked = None
        while True:
            files = [installed.fingerprint for installed in self._installed.values()]
            if (files != marked or self._marking_fault is not None) and not packages.is_busy():
                marked, self._marking_fault = files, await packages.keep_installed()
            idle_s = until_tick_s(self._clock, CHECK_INTERVAL_S)
            await self._clock.sleep(idle_s if self._marking_fault is None else MARK_RETRY_S)

    async def wait_for_change(self) -> None:
        """Wait until `faults` or `can_serve_routes` changes, or a new containerd is running."""
        await self._changed.wait()

    async def find_error(self, uses: Collection[str]) -> SwarmError | None:
        """Return an error if a program needed for `uses` is unusable. Retest first only if a program has changed."""
        if any(installed.has_changed for installed in self._installed_for(uses)):
            await self._check(uses, ())
        return self._error_for(uses)

    async def diagnose(self, uses: Collection[str], *, has_failed_start: bool = False) -> SwarmError | None:
        """Retest the programs needed for `uses`, and return an error if one is unusable.

        Call this after a failure. Programs are tested even if their files look unchanged.
        """
        now_s, suspects = self._clock.monotonic(), []
        for installed in self._installed_for(uses):
            if now_s >= self._retested_s.get(installed.program.name, now_s):
                # Limit the rate of retests, since a crash loop would cause one for every failed start.
                self._retested_s[installed.program.name] = now_s + CHECK_INTERVAL_S
                suspects.append(installed)
        await self._check(uses, suspects, has_failed_start=has_failed_start)
        return self._error_for(uses)

    def _installed_for(self, uses: Collection[str]) -> list[InstalledProgram]:
        return [installed for installed in self._installed.values() if not set(uses).isdisjoint(installed.program.uses)]

    def _error_for(self, uses: Collection[str]) -> SwarmError | None:
        faults = faults_for(self.faults, uses)
        return precondition(explain_faults(faults), Reason.PROGRAM_FAULT) if faults else None

    def _follow_external_path(self) -> None:
        external = [installed for installed in self._installed.values() if installed.program.is_external]
        if external and self._listener and (path := process_search_path(self._listener.pid())):
            for installed in external:
                installed.environ = {"PATH": path}

    async def _check(
        self, uses: Collection[str], suspects: Collection[InstalledProgram], *, has_failed_start: bool = False
    ) -> None:
        """Test the programs needed for `uses` that have changed or are in `suspects`.

        Other programs are skipped, because their tests may hang.
        """
        self._follow_external_path()
        due = [installed for installed in self._installed_for(uses) if installed in suspects or installed.has_changed]
        await asyncio.gather(*(installed.test() for installed in due))
        await self._update_faults(has_failed_start=has_failed_start)

    async def _update_faults(self, *, has_failed_start: bool = False) -> None:
        """Inspect the containerd and HAProxy processes, and publish their faults with the latest test results."""
        async with self._lock:
            await self._check_containerd(has_failed_start=has_failed_start)
            installed_haproxy = self._installed[table.HAPROXY.name]
            states = {
                await inspect_process(listener_pid(path), installed_haproxy.path) for path in self._haproxy_sockets
            }
            is_haproxy_running = states != {ProcessState.STOPPED}
            present = {name for name, installed in self._installed.items() if installed.path}
            await self._remember(present | ({table.HAPROXY.name} if is_haproxy_running else set()))
            faults = tuple(self._find_faults())
            if installed_haproxy.path and installed_haproxy.fault is None and ProcessState.OUTDATED in states:
                faults += (_OUTDATED_HAPROXY,)
            self._publish(faults, can_serve_routes=installed_haproxy.fault is None or is_haproxy_running)

    async def _check_containerd(self, *, has_failed_start: bool) -> None:
        if self._listener is None:
            return
        own, needed = self._installed.get(table.CONTAINERD.name), self._installed_for(CONTAINERD_USES)
        state = await inspect_process(self._listener.pid(), "" if own is None else own.path)
        files = tuple(installed.fingerprint for installed in needed)
        is_silent = self._clock.monotonic() - self._unanswered_since_s >= PING_WAIT_S
        if state is ProcessState.CURRENT and self._was_outdated:
            self._announce_change()  # containerd was upgraded, and its version is part of the node's description
        if state is not ProcessState.STOPPED:
            self._was_outdated = state is ProcessState.OUTDATED
        is_suspect = state is ProcessState.OUTDATED or is_silent
        is_usable = not (is_suspect and any(installed.fault or installed.has_changed for installed in needed))
        is_older: bool | None = False
        if own is not None and state is ProcessState.OUTDATED:
            if is_usable:
                await self._compare_versions(self._listener.socket_path, own.path, files)
            is_older = self._is_downgrade.get(files)
        observation = ContainerdObservation(
            state,
            files,
            are_files_usable=is_usable and is_older is not None,
            is_installing=is_suspect and own is not None and packages.is_busy(),
            is_downgrade=bool(is_older),
            is_silent=is_silent,
            is_working=is_silent and is_working(self._listener.pid()),
            is_disk_suspect=self._disks is not None and self._disks.is_suspect,
        )
        if self._containerd.observe(observation, self._clock.monotonic(), has_failed_start=has_failed_start):
            await self._restart_unless_shims_hang()

    async def _restart_unless_shims_hang(self) -> None:
        if hung := await find_hung_shims(self._containerd_state):
            _log.warning("containerd_restart_postponed", reason="it would kill tasks whose shims hang", tasks=hung)
            self._containerd.postpone_restart(hung, self._clock.monotonic())
            return
        try:
            await self._restart_containerd()
        except SwarmError as error:  # swarmpyd is down; the next check requests the restart again
            _log.warning("containerd_restart_failed", error=error.message)
        else:
            reason = "it did not respond" if self._containerd.is_hung else "its program was replaced"
            _log.info("containerd_restarted", reason=reason)
            self._containerd.record_restart(self._clock.monotonic())

    async def _compare_versions(self, socket_path: Path, installed_path: str, files: object) -> None:
        if files not in self._is_downgrade:
            try:
                self._is_downgrade = {files: await is_downgrade(socket_path, installed_path)}
            except OSError as error:  # the next check compares the versions again
                _log.warning("containerd_version_unknown", error=str(error))

    def _find_faults(self) -> Iterator[ProgramFault]:
        """Yield a fault for each unusable program. Faults of containerd's binary and of its process are merged.

        A fault of the disk comes first. It stands for that of containerd's process, which it may have caused.
        """
        process_fault = self._containerd.fault
        if self._disks is not None and (disk_fault := self._disks.fault) is not None:
            process_fault = None
            yield disk_fault
        for name, installed in self._installed.items():
            fault = installed.fault
            if fault is not None and process_fault is not None and name == process_fault.program:
                fault, process_fault = replace(fault, uses=(*fault.uses, *process_fault.uses)), None
            if fault is not None and (installed.program.is_required or name in self._known):
                yield fault
        yield from filter(None, (process_fault, self._marking_fault))

    async def _remember(self, names: set[str]) -> None:
        if names <= self._known:
            return
        self._known |= names
        try:
            await self._writer.write_async(self._known_path, partial(_write_names, self._known_path, set(self._known)))
        except SwarmError as error:  # for example, the disk is full; the write is retried after a worker restart
            _log.warning("known_programs_write_failed", error=error.message)

    def _publish(self, faults: tuple[ProgramFault, ...], *, can_serve_routes: bool) -> None:
        if (faults, can_serve_routes) == (self.faults, self.can_serve_routes):
            return
        for fault in faults:
            if fault not in self.faults:
                level = _log.warning if fault.program in (*self._known, DISK) else _log.info
                level("program_fault", program=fault.program, problem=fault.problem)
        for program in {fault.program for fault in self.faults} - {fault.program for fault in faults}:
            _log.info("program_repaired", program=program)
        self.faults, self.can_serve_routes = faults, can_serve_routes
        self._announce_change()

    def _announce_change(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


async def _gets_response(request: Callable[[], Awaitable[object]]) -> bool:
    try:
        await request()
    except SwarmError as error:
        return error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
    return True


def _write_names(path: Path, names: set[str]) -> None:
    make_directory(path.parent)
    write_atomic(path, "\n".join(sorted(names)).encode(), durable=False)


def _read_names(path: Path) -> set[str]:
    try:
        return set(path.read_text(errors="replace").splitlines())
    except FileNotFoundError:
        return set()
