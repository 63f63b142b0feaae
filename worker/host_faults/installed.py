"""Tests whether an installed program works. A test runs only after a possible change, so an idle node runs none."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.daemon.programs import which
from swarmpy.model.cluster.host_programs import CONTAINERD_USES, ProgramFault
from swarmpy.model.workload.task import sanitize_text
from swarmpy.util.aio.processes import run_process
from swarmpy.worker.host_faults import packages
from swarmpy.worker.host_faults.table import Program
from swarmpy.worker.machine.transient_errors import is_shortage

TEST_TIMEOUT_S: Final = 30.0

_LIBRARY_CACHE: Final = "/etc/ld.so.cache"
"""Package managers rewrite this file whenever a library changes, which can break a program that has not changed."""
_PACKAGED_DIRECTORIES: Final = ("/usr/bin", "/usr/sbin", "/bin", "/sbin")
_MAX_OUTPUT_LENGTH: Final = 200


class InstalledProgram:
    """A program on the host, with the result of the latest test of whether it runs.

    Attributes:
        environ: has the PATH to search.
        path: empty if the program is missing.
        fault: what is wrong with it; None if it works.
        is_broken: the program exists but does not run. Keep testing it, since a repair may leave its files unchanged.
        fingerprint: identifies the files that were last tested; None before the first test.
    """

    def __init__(self, program: Program, environ: Mapping[str, str]) -> None:
        self.program, self.environ = program, environ
        self._lock = asyncio.Lock()
        self.path = ""
        self.fault: ProgramFault | None = None
        self.is_broken = False
        self.fingerprint: object = None

    @property
    def has_changed(self) -> bool:
        return _fingerprint(self._locate()) != self.fingerprint

    @property
    def is_testing(self) -> bool:
        return self._lock.locked()

    async def test(self) -> None:
        """Find the program and run it, or wait for a test that is in progress."""
        was_testing = self.is_testing
        async with self._lock:
            if not was_testing or self.has_changed:
                await self._test()

    async def _test(self) -> None:
        """Test the program and record the result. If the machine lacks the resources to run it, keep the old result."""
        program, path = self.program, self._locate()
        fingerprint = _fingerprint(path)
        outcome = await self._run(path) if path else ("is missing", "")
        if outcome is None:
            return
        problem, output = outcome
        if problem:
            is_known = self.fault is not None and fingerprint == self.fingerprint
            fault = self.fault if is_known else await self._with_repair(path, problem)
        elif program.find_defect is not None and (defect := program.find_defect(output)):
            fault = ProgramFault(program.name, defect, program.uses, action=f"install {program.requirement}")
        else:
            fault = None
        self.path, self.fault, self.fingerprint = path, fault, fingerprint
        self.is_broken = bool(path and problem)

    def _locate(self) -> str:
        return locate(self.program, self.environ)

    async def _run(self, path: str) -> tuple[str, str] | None:
        """Run the program's test. Return the problem (empty if none) and the output, or None if it is inconclusive."""
        command = (path, *self.program.test_arguments)
        try:
            # Use a new session, so that a timeout also kills a wrapper script's children. They would otherwise keep the
            # output pipe open.
            result = await run_process(*command, timeout_s=TEST_TIMEOUT_S, start_new_session=True)
        except TimeoutError:
            return f"does not finish `{' '.join(command)}`", ""
        except OSError as error:
            return None if is_shortage(error) else (f"does not run ({path}: {error.strerror})", "")
        if result.returncode == -signal.SIGKILL:  # probably the OOM killer, which says nothing about the program
            return None
        if result.returncode:
            detail = sanitize_text(result.stderr.decode(errors="replace")[:_MAX_OUTPUT_LENGTH])
            return f"does not run ({detail or f'{path} ends with status {result.returncode}'})", ""
        return "", result.stdout.decode(errors="replace")

    async def _with_repair(self, path: str, problem: str) -> ProgramFault:
        program = self.program
        if not program.package:
            return ProgramFault(program.name, problem, program.uses, action=f"install {program.name} again")
        # For containerd's programs, the message names the package that is already installed. Suggesting Debian's
        # package could make the user replace Docker's.
        is_shared = not CONTAINERD_USES.isdisjoint(program.uses)
        owner = await packages.find_owner(Path(program.name).name) if is_shared else ""
        is_unpackaged = bool(path) and str(Path(path).parent) not in _PACKAGED_DIRECTORIES
        action = f"delete {path}" if is_unpackaged else ""
        return ProgramFault(program.name, problem, program.uses, owner or program.package, action)


def locate(program: Program, environ: Mapping[str, str]) -> str:
    """Return the path of a program, or an empty string if it is not installed."""
    return next(filter(None, (which(name, environ) for name in program.candidates or (program.name,))), "")


def _fingerprint(path: str) -> object:
    return (path, file_identity(path), file_identity(_LIBRARY_CACHE)) if path else ()


def file_identity(path: str) -> tuple[int, ...]:
    """Return a value that differs once the file has been changed or replaced; empty if it does not exist."""
    try:
        status = Path(path).stat()
    except OSError:
        return ()
    return status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns
