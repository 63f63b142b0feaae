"""Ending a command in a container, with all its processes, without the container's PID 1 noticing.

PID 1 inherits the children of every process that exits, zombies included. PostgreSQL takes an inherited child that was
killed by a signal for one of its own, and restarts all sessions. So signalling the process group of
`sh -c 'a | b; c'` is not safe, because `sh` dies with `a` and `b`. The processes are ended children first instead:

1. All processes are stopped with SIGSTOP, so that `b` does not take the end of `a` for the end of its input.
2. `a` and `b` have no children, so they get the signal. They become zombies of the stopped `sh`.
3. `sh` is resumed until it has reaped them. Its resource limits are set to zero first, so that `c` cannot start.
4. `sh` has no children now, and is killed. It gets SIGKILL, because a shell blocks other signals while it forks.

PID 1 still sees the end of a background process that it has already inherited, and of children whose parent does not
reap them.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from swarmpy.linux import proc
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread

_STEP_TIMEOUT_S: Final = 2.0
"""The time that a process gets to stop, or to reap its children."""
_SPAWN_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.005
_log: Final = structlog.get_logger()


def is_exec_process(pid: int, main_pid: int) -> bool:
    """Return whether `pid` is another process in the PID namespace of a container's main process.

    It is not if a sandboxed runtime has reported the PID of a proxy process on the host.
    """
    try:
        return pid != main_pid and Path(f"/proc/{pid}/ns/pid").samefile(f"/proc/{main_pid}/ns/pid")
    except OSError:  # one of the two processes has exited
        return False


async def signal_tree(leader: int, signum: int, timeout_s: float) -> bool:
    """Signal the process group of `leader` and all its descendants, each after its children have exited.

    Processes that ignore the signal are left alone, and so are their descendants.

    Returns:
        Whether every process got the signal in time. If not, the rest stay suspended; call again with SIGKILL.
    """
    return await run_to_completion(run_in_dedicated_thread(lambda: _signal_tree(leader, signum, timeout_s)))


def _signal_tree(leader: int, signum: int, timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    stopped: set[int] = set()
    resumed: set[int] = set()
    signalled: set[int] = set()
    group_id = _find_group(leader)
    while True:
        tree = _scan(leader, group_id, signum, signalled)
        alive = {pid for pid, stat in tree.items() if not _has_exited(stat)}
        if alive <= signalled:
            return True
        if time.monotonic() >= deadline_s:
            return False
        if running := [pid for pid in tree if pid not in stopped]:
            _stop(running)
            stopped.update(running)
            continue  # they may have forked since the scan
        waiting = {tree[pid].parent for pid in alive}
        if len(alive) > 1:
            # Signal the group's leader last, because the caller treats its exit as the end of the command.
            waiting.add(leader)
        for pid in alive - waiting - signalled:
            zombies = {child: stat for child, stat in tree.items() if stat.parent == pid}
            if _must_reap_first(tree[pid], zombies, signum) and _let_reap(pid, zombies):
                resumed.add(pid)  # the next scan shows whether it has new children
            else:
                _send(pid, signal.SIGKILL if pid in resumed else signum, signal.SIGCONT)
                signalled.add(pid)
        time.sleep(_POLL_S)


def _find_group(leader: int) -> int:
    """Return the ID of a command's own process group. crun 1.8 creates it in a process that then exits."""
    stat = proc.read_stat(leader)
    parent = proc.read_stat(stat.parent) if stat is not None else None
    return stat.group if stat is not None and parent is not None and stat.session != parent.session else leader


def _scan(leader: int, group_id: int, signum: int, signalled: Collection[int]) -> dict[int, proc.Stat]:
    """Return the leader's process group and its descendants, parents first.

    The children of a process that has been signalled are left out, since its signal handler has started them.
    """
    found = ((pid, proc.read_stat(pid)) for pid in proc.all_pids())
    stats = {pid: stat for pid, stat in found if stat is not None}
    group = {pid: stat for pid, stat in stats.items() if pid == leader or stat.group == group_id}
    level = {pid: stat for pid, stat in group.items() if stat.parent not in group}
    tree: dict[int, proc.Stat] = {}
    while level := {pid: stat for pid, stat in level.items() if stat.zombie or not stat.ignores(signum)}:
        tree |= level
        level = {pid: stat for pid, stat in stats.items() if stat.parent in level and stat.parent not in signalled}
    return tree


def _must_reap_first(parent: proc.Stat, zombies: Mapping[int, proc.Stat], signum: int) -> bool:
    """Return whether a parent has to reap its zombie children before it gets the signal.

    A parent with a signal handler is trusted to wait for its children itself. Making it reap them first would set its
    resource limits to zero, and its handler could not clean up. An interactive shell is not trusted, since its handler
    just exits. Such a shell is recognized by its children having process groups of their own.
    """
    has_job_control = any(child.group != parent.group for child in zombies.values())
    return bool(zombies) and (has_job_control or not parent.catches(signum))


def _let_reap(pid: int, zombies: Collection[int]) -> bool:
    """Resume a stopped parent until it has reaped its zombie children, stop it again, and return whether it did."""
    try:
        _forbid_new_work(pid)
    except (OSError, subprocess.SubprocessError) as error:
        _log.warning("process_limits_not_set", pid=pid, error=str(error))
        return False  # keep it stopped so that it runs no further command, even if PID 1 inherits the zombies

    def resume_and_check() -> bool:
        _send(pid, signal.SIGCONT)  # each time, because `su` stops itself when it sees that its child was stopped
        return not any(map(proc.read_stat, zombies))

    has_reaped = _wait_until(resume_and_check)
    _stop([pid])
    return has_reaped


def _stop(pids: Collection[int]) -> None:
    """Stop processes, and wait until they can no longer fork. A process that is stuck on a disk does not stop."""
    for pid in pids:
        _send(pid, signal.SIGSTOP)
    _wait_until(lambda: all(stat is None or stat.stopped or stat.zombie for stat in map(proc.read_stat, pids)))


def _wait_until(condition: Callable[[], bool]) -> bool:
    deadline_s = time.monotonic() + _STEP_TIMEOUT_S
    while not (holds := condition()) and time.monotonic() < deadline_s:
        time.sleep(_POLL_S)
    return holds


def _forbid_new_work(pid: int) -> None:
    """Keep a process, and the children that it may still fork, from opening files and from loading programs.

    `prlimit` runs as the process's owner, since root needs CAP_SYS_RESOURCE for the processes of other users.
    """
    owner = Path(f"/proc/{pid}").stat()
    command = ["prlimit", f"--pid={pid}", "--nofile=0", "--nproc=0", "--as=0", "--core=0"]
    subprocess.run(
        command,
        user=owner.st_uid,
        group=owner.st_gid,
        env={},
        capture_output=True,
        check=True,
        timeout=_SPAWN_TIMEOUT_S,
    )


def _has_exited(stat: proc.Stat) -> bool:
    """Return whether a process can be reaped. The zombie state alone only means that its main thread has exited."""
    return stat.zombie and stat.threads <= 1


def _send(pid: int, *signums: int) -> None:
    with suppress(ProcessLookupError):
        for signum in signums:
            os.kill(pid, signum)
