"""Two-step process start: fork and prepare, then exec on `release`.

The caller records the PID between the two steps. The child exits if its parent dies before `release`, so no program
ever runs unrecorded. Errors up to and including exec are reported over a close-on-exec socket.
"""

# This module avoids pathlib, because importing it would increase the process's memory use.

from __future__ import annotations

import errno
import gc
import os
import resource
import signal
import socket

from swarmpy.linux import oom_score, syscalls
from swarmpy.linux.proc import read_stat

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import NoReturn

NOFILE = "nofile"
_ALL_SIGNALS = frozenset(signal.valid_signals())
_RESETTABLE = sorted(_ALL_SIGNALS - {signal.SIGKILL, signal.SIGSTOP})


class ProgramSpec:
    """The specification of a program to run. Its environment is exactly `env`.

    A setting of None is inherited from the parent, except for a negative `oom_score_adj`.

    Attributes:
        stdin: a descriptor, by default of /dev/null. A terminal becomes the program's controlling terminal.
        stdout, stderr: a descriptor or a path. Paths are opened read-write, so that a FIFO always has a reader.
        rlimits: maps a `ulimit` name, such as "nofile", to (soft, hard).
        cgroup_procs: `cgroup.procs` files of the cgroups that the child joins first.
        netns: the path of a network namespace to enter.
        binds: with `netns`, files to bind-mount over the host's (target to source).
    """

    __slots__ = (
        "argv",
        "binds",
        "cgroup_procs",
        "cwd",
        "env",
        "gid",
        "groups",
        "netns",
        "oom_score_adj",
        "rlimits",
        "stderr",
        "stdin",
        "stdout",
        "uid",
        "umask",
    )

    def __init__(
        self,
        argv: list[str],
        env: Mapping[str, str],
        *,
        cwd: str | None = None,
        uid: int | None = None,
        gid: int | None = None,
        groups: Sequence[int] = (),
        stdout: str | int | None = None,
        stderr: str | int | None = None,
        umask: int | None = None,
        rlimits: Mapping[str, tuple[int, int]] | None = None,
        cgroup_procs: Sequence[str] = (),
        oom_score_adj: int | None = None,
        netns: str | None = None,
        binds: Mapping[str, str] | None = None,
        stdin: int | None = None,
    ) -> None:
        self.argv = argv
        self.env = env
        self.cwd = cwd
        self.uid = uid
        self.gid = gid
        self.groups = groups
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        self.umask = umask
        self.rlimits = rlimits or {}
        self.cgroup_procs = cgroup_procs
        self.oom_score_adj = oom_score_adj
        self.netns = netns
        self.binds = binds or {}


class SpawnFailure:
    """The reason a program did not start; `code` is not_found, denied or failed."""

    __slots__ = ("code", "message")

    def __init__(self, code: str, message: str) -> None:
        self.code = code
        self.message = message


class ForkedChild:
    """A forked child that waits for `release` before exec. It leads its own session and process group."""

    __slots__ = ("_report", "_sock", "pid", "pidfd", "program", "start_time")

    def __init__(self, pid: int, pidfd: int, start_time: int, sock: socket.socket, program: ProgramSpec) -> None:
        self.pid = pid
        self.pidfd = pidfd
        self.start_time = start_time
        self.program = program
        self._sock = sock
        self._report = b""

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when `outcome` has a result."""
        return self._sock.fileno()

    def release(self) -> None:
        """Let the child run its program."""
        try:
            self._sock.send(b"g", socket.MSG_NOSIGNAL)
        except OSError:
            return  # the child has failed already; `outcome` says why

    def outcome(self) -> SpawnFailure | bool:
        """Return True if the program is running, a `SpawnFailure` if it did not start, or False if that is
        not known yet.
        """
        while True:
            try:
                chunk = self._sock.recv(4096)
            except BlockingIOError:
                return False
            except ConnectionResetError:
                chunk = b""
            if not chunk:
                break
            self._report += chunk
        return _parse_failure(self._report, self.program) if self._report else True

    def abandon(self) -> None:
        """Kill and reap a child that has not run its program yet. This blocks for microseconds at most."""
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self.close()
        os.close(self.pidfd)

    def close(self) -> None:
        """Close the socket; the caller owns the pidfd."""
        self._sock.close()


class Spawner:
    """Forks children from a single-threaded process.

    It raises this process's limit on open files, since each child costs a descriptor, and restores the original limit
    in the children. Create it before opening other descriptors: it marks inherited ones close-on-exec.
    """

    def __init__(self) -> None:
        self._null = os.open(os.devnull, os.O_RDONLY)
        # Our descriptors must never be 0, 1 or 2, because the child overwrites those.
        while self._null <= 2:
            self._null = os.open(os.devnull, os.O_RDWR)
        self._nofile = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (self._nofile[1], self._nofile[1]))
        for name in os.listdir("/proc/self/fd"):
            if int(name) > 2:
                try:
                    os.set_inheritable(int(name), False)
                except OSError:
                    continue  # the descriptor that the listing itself used

    def close(self) -> None:
        """Close the spawner's descriptor and restore the limit on open files."""
        os.close(self._null)
        resource.setrlimit(resource.RLIMIT_NOFILE, self._nofile)

    def fork(self, program: ProgramSpec) -> ForkedChild:
        """Fork a child that prepares to run `program` and then waits for `release`.

        Raises:
            OSError: the system is out of processes, descriptors or memory.
        """
        ours, theirs = socket.socketpair()
        # A signal between fork and exec must not reach this process's handlers in the child.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, _ALL_SIGNALS)
        try:
            pid = os.fork()
            if pid == 0:
                _run_child(program, theirs, ours, self._null, self._nofile)
        except OSError:
            ours.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            theirs.close()
        ours.setblocking(False)
        try:
            stat = read_stat(pid)
            assert stat is not None, "our own child, not yet reaped, is in /proc"
            pidfd = syscalls.pidfd_open(pid)
        except OSError:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            ours.close()
            raise
        return ForkedChild(pid, pidfd, stat.start_time, ours, program)


def _run_child(
    program: ProgramSpec, sock: socket.socket, parent_sock: socket.socket, null: int, nofile: tuple[int, int]
) -> NoReturn:
    """Run in the forked child: prepare, wait for `release`, and exec `program`. Never returns."""
    step = ["prepare", ""]
    try:
        gc.disable()
        parent_sock.close()
        _apply_settings(program, step, null, nofile)
        step[:] = "wait", ""
        if sock.recv(1) == b"g":
            step[:] = "run", program.argv[0]
            _exec(program)
    except OSError as error:
        sock.send(f"{step[0]}\0{error.errno or 0}\0{step[1]}".encode("utf-8", "backslashreplace"))
    except BaseException as error:  # noqa: BLE001 - the boundary of a forked child: it must not go on as its parent
        sock.send(f"{step[0]}\0{0}\0{error!r}".encode("utf-8", "backslashreplace"))
    finally:
        os._exit(127)


def _apply_settings(program: ProgramSpec, step: list[str], null: int, nofile: tuple[int, int]) -> None:
    """Apply the settings of `program` to this process, tracking the current step in `step` for error reports."""
    os.setsid()
    signal.set_wakeup_fd(-1)
    for signum in _RESETTABLE:
        if signal.getsignal(signum) is not signal.SIG_DFL:
            signal.signal(signum, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for path in program.cgroup_procs:
        step[:] = "cgroup", path
        _write(path, b"0")
    if program.oom_score_adj is None:
        oom_score.drop_protection(os.getpid())
    else:
        step[:] = "oom", str(program.oom_score_adj)
        _write("/proc/self/oom_score_adj", b"%d" % program.oom_score_adj)
    step[:] = "rlimit", NOFILE
    resource.setrlimit(resource.RLIMIT_NOFILE, nofile)
    for name, limits in program.rlimits.items():
        step[:] = "rlimit", name
        try:
            resource.setrlimit(rlimit_number(name), limits)
        except ValueError as error:
            raise OSError(errno.EPERM, str(error)) from error
    os.dup2(null if program.stdin is None else program.stdin, 0)
    if os.isatty(0):
        step[:] = "terminal", ""
        os.login_tty(os.dup(0))
    for fd, target in ((1, program.stdout), (2, program.stderr)):
        if isinstance(target, str):
            step[:] = "output", target
            target = os.open(target, os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
        if target is not None:
            os.dup2(target, fd)
    if program.umask is not None:
        os.umask(program.umask)
    if program.netns is not None:
        step[:] = "network", program.netns
        from swarmpy.linux.netns import enter_network  # lazy, so that only the child loads ctypes

        enter_network(program.netns, program.binds)
    if program.cwd is not None:
        # Change directory before dropping privileges: the program's user may lack access to the parent directories.
        step[:] = "cwd", program.cwd
        os.chdir(program.cwd)
    step[:] = "user", f"{program.uid}:{program.gid}"
    _change_user(program)


def _change_user(program: ProgramSpec) -> None:
    if program.uid is None and program.gid is None and not program.groups:
        return
    if os.geteuid() == 0 or program.groups:
        os.setgroups(list(program.groups))
    if program.gid is not None:
        os.setgid(program.gid)
    if program.uid is not None:
        os.setuid(program.uid)


def _write(path: str, content: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    os.write(fd, content)
    os.close(fd)


def _exec(program: ProgramSpec) -> NoReturn:
    """Exec the program, searching the PATH of its own environment. Raises OSError on failure."""
    name = program.argv[0]
    if "/" in name:
        os.execve(name, program.argv, program.env)
    worst = errno.ENOENT
    for directory in program.env.get("PATH", os.defpath).split(":"):
        try:
            os.execve(f"{directory or '.'}/{name}", program.argv, program.env)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except PermissionError:
            worst = errno.EACCES
    raise OSError(worst, os.strerror(worst))


def rlimit_number(name: str) -> int:
    """Return the number of the limit `name`, such as "nofile".

    Raises:
        KeyError: there is no such limit.
    """
    number: int = {"RLIMIT_LOCKS": 10, **vars(resource)}[f"RLIMIT_{name.upper()}"]  # Python lacks RLIMIT_LOCKS
    return number


def _parse_failure(report: bytes, program: ProgramSpec) -> SpawnFailure:
    """Convert a child's error report to a `SpawnFailure` with a readable message."""
    parts = report.decode("utf-8", "replace").split("\0", 2)
    step, number, detail = parts[0], int(parts[1]), parts[2]
    reason = os.strerror(number).lower() if number else detail
    what = {
        "cgroup": f"cannot join the cgroup through {detail!r}",
        "oom": f"cannot set oom_score_adj to {detail}",
        "rlimit": f"cannot set the limit {detail!r}",
        "network": f"cannot enter the network namespace {detail!r}",
        "output": f"cannot open {detail!r} for output",
        "user": f"cannot switch to user {program.uid} and group {program.gid}",
        "cwd": f"cannot enter the working directory {detail!r}",
        "run": f"cannot run {program.argv[0]!r}",
    }.get(step, f"cannot start {program.argv[0]!r} ({step})")
    if step in ("user", "rlimit", "network") and number == errno.EPERM:
        reason += "; this node does not run as root"
    return SpawnFailure(_failure_code(step, number), f"{what}: {reason}")


def _failure_code(step: str, number: int) -> str:
    if step in ("run", "cwd") and number in (errno.ENOENT, errno.ENOTDIR):
        return "not_found"
    return "denied" if number in (errno.EACCES, errno.EPERM) else "failed"
