"""Ending a command in a container, with all its processes, without the container's PID 1 noticing.

PID 1 inherits the children of every process that exits, zombies included. PostgreSQL takes an inherited child that was
killed by a signal for one of its own, and restarts all sessions. So signalling the process group of
`sh -c 'a | b; c'` is not safe, because `sh` dies with `a` and `b`. Signalling only `a` and `b` is not safe either,
because `sh` goes on to run `c`. Instead:

1. All processes are stopped with SIGSTOP.
2. `a` and `b` have no children, so they get the signal. They become zombies of the stopped `sh`.
3. `sh` is made to reap them (`swarmpy.linux.ptrace`), and then gets the signal itself.

A process that PID 1 has already inherited, such as `d` in `(d &)`, is made to exit with status 0.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from swarmpy.aio.cancellation import run_to_completion
from swarmpy.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.linux import proc, ptrace

_STEP_TIMEOUT_S: Final = 2.0
"""The time that a process gets to stop, or to reach a system call."""
_POLL_S: Final = 0.005
_log: Final = structlog.get_logger()


def is_exec_process(pid: int, main_pid: int) -> bool:
    """Return whether `pid` runs beside a container's main process. A sandboxed runtime reports a proxy instead."""
    try:
        return pid != main_pid and Path(f"/proc/{pid}/ns/pid").samefile(f"/proc/{main_pid}/ns/pid")
    except OSError:  # one of them has exited
        return False


async def signal_tree(leader: int, signum: int, timeout_s: float) -> bool:
    """Signal the process group of `leader` and all its descendants, each after its children have exited.

    Processes that ignore the signal are left alone.

    Returns:
        Whether all got the signal in time. If not, the rest stay stopped: call again with SIGKILL.
    """
    return await run_to_completion(run_in_dedicated_thread(lambda: _signal_tree(leader, signum, timeout_s)))


def _signal_tree(leader: int, signum: int, timeout_s: float) -> bool:
    tree = _freeze(leader, signum)
    deadline_s = time.monotonic() + timeout_s
    targets = {pid for pid, stat in tree.items() if not stat.ignores(signum)}
    waiting = set(targets)
    while True:
        current = {pid: stat for pid in tree if (stat := _reread(pid, tree[pid])) is not None}
        alive = {pid for pid in targets if pid in current and not _has_exited(current[pid])}
        waiting &= alive
        if not waiting:
            return True
        if time.monotonic() >= deadline_s:
            return False
        blocked = {ancestor for pid in alive for ancestor in _ancestors(pid, current)}
        if len(alive) > 1:
            blocked.add(leader)  # its exit tells the caller that the command has ended
        for pid in waiting - blocked:
            waiting.remove(pid)
            if pid != leader and current[pid].parent not in current:
                if not _end_orphan(pid):
                    targets.remove(pid)
            else:
                zombies = {child: stat for child, stat in current.items() if stat.parent == pid and _has_exited(stat)}
                _end(pid, signum, zombies, has_handler=current[pid].catches(signum))
        time.sleep(_POLL_S)


def _freeze(leader: int, signum: int) -> dict[int, proc.Stat]:
    """Stop the processes that `signum` affects, and return the whole tree once none of them can fork any more."""
    deadline_s = time.monotonic() + _STEP_TIMEOUT_S
    stopped: set[int] = set()
    while True:
        tree = _scan(leader)
        targets = {pid: stat for pid, stat in tree.items() if not stat.zombie and not stat.ignores(signum)}
        # Only a scan that began after a process had stopped is sure to have all its children.
        if targets.keys() <= stopped:
            return tree
        for pid in targets:
            _send(pid, signal.SIGSTOP)
        if time.monotonic() >= deadline_s:  # such as for a parent in vfork(2), which cannot fork meanwhile
            return tree
        stopped = {pid for pid, stat in targets.items() if stat.stopped}
        time.sleep(_POLL_S)


def _scan(leader: int) -> dict[int, proc.Stat]:
    """Return the leader's process group and its descendants, parents first."""
    stats = {pid: stat for pid in proc.all_pids() if (stat := proc.read_stat(pid)) is not None}
    tree: dict[int, proc.Stat] = {}
    level = {pid: stat for pid, stat in stats.items() if pid == leader or stat.group == leader}
    while level:
        tree |= level
        level = {pid: stat for pid, stat in stats.items() if stat.parent in level and pid not in tree}
    return tree


def _ancestors(pid: int, tree: Mapping[int, proc.Stat]) -> set[int]:
    found: set[int] = set()
    while (pid := tree[pid].parent) in tree and pid not in found:
        found.add(pid)
    return found


def _end(pid: int, signum: int, zombies: Mapping[int, proc.Stat], *, has_handler: bool) -> None:
    """Signal a stopped process, and make sure that it does not pass its zombie children on."""

    def has_zombies() -> bool:
        return any(_reread(child, stat) for child, stat in zombies.items())

    if zombies and has_handler:
        _run_handler(pid, signum, has_zombies)
        return
    if zombies:
        _reap(pid, has_zombies)
    _send(pid, signum, signal.SIGCONT)


def _reap(pid: int, has_zombies: Callable[[], bool]) -> None:
    try:
        with ptrace.trace(pid, _STEP_TIMEOUT_S) as tracee:
            tracee.reap_children()
    except OSError as error:
        # Most parents wait for their children. This one may also get as far as starting its next command.
        _log.warning("process_not_traceable", pid=pid, error=str(error))
        _send(pid, signal.SIGCONT)
        deadline_s = time.monotonic() + _STEP_TIMEOUT_S
        while has_zombies() and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)


def _run_handler(pid: int, signum: int, has_zombies: Callable[[], bool]) -> None:
    """Signal a process that may survive it, and reap its children only if it exits without doing so.

    Otherwise it would not learn that they have failed.
    """
    _send(pid, signum)  # pending until the process runs
    try:
        with ptrace.trace(pid, _STEP_TIMEOUT_S) as tracee:
            _send(pid, signal.SIGCONT)
            while has_zombies() and not tracee.is_about_to_exit():
                tracee.step()
            if has_zombies():
                tracee.reap_children()
    except OSError as error:
        _log.debug("process_not_followed", pid=pid, error=str(error))
        _send(pid, signal.SIGCONT)


def _end_orphan(pid: int) -> bool:
    """Make a child of PID 1 exit with status 0. If that fails, leave it running and return False."""
    try:
        with ptrace.trace(pid, _STEP_TIMEOUT_S) as tracee:
            tracee.reap_children()
            tracee.exit()
    except OSError as error:
        _log.warning("process_not_traceable", pid=pid, error=str(error))
        _send(pid, signal.SIGCONT)
        return False
    return True


def _has_exited(stat: proc.Stat) -> bool:
    """Return whether a process can be reaped. It shows as a zombie as soon as its first thread has exited."""
    return stat.zombie and stat.threads <= 1


def _reread(pid: int, earlier: proc.Stat) -> proc.Stat | None:
    """Return the current state of a process, or None once it has been reaped."""
    stat = proc.read_stat(pid)
    return stat if stat is not None and stat.start_time == earlier.start_time else None


def _send(pid: int, *signums: int) -> None:
    with suppress(ProcessLookupError):
        for signum in signums:
            os.kill(pid, signum)
