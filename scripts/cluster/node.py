"""A local node: a swarmpyd and all the processes that it starts."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import os
import signal
import struct
import subprocess
import sys
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from scripts.cluster import command_line, processes
from scripts.cluster.command_line import Output
from scripts.cluster.forks import ForkedProcess
from scripts.cluster.polling import blocking_until, until
from scripts.cluster.release import python_for
from scripts.cluster.sandbox import NO_DOCKER_HUB
from swarmpy.client import Client
from swarmpy.client.reach import probe_socket
from swarmpy.daemon.client import SupervisorClient, socket_path
from swarmpy.errors import SwarmError
from swarmpy.worker.machine.namespace import open_in

ROOT: Final = Path(__file__).resolve().parents[2]
PROGRAM: Final = Path(sys.executable).with_name("swarmpy")
PRELOADED_VARIABLE: Final = "SWARMPY_PRELOADED"
"""Environment variable that makes nodes start from the fork server.

They then need a fifth of the CPU time to start, and share memory. Use it for tests, not for benchmarks.
"""
RELEASE_VARIABLE: Final = "SWARMPY_BENCH_RELEASE"
"""Environment variable with the directory of an unpacked archive, which nodes then run in place of this checkout."""
STOP_TASKS: Final = ("--stop-tasks",)
STOP_TIMEOUT_S: Final = 60.0
READY_TIMEOUT_S: Final = 60.0
COMMAND_TIMEOUT_S: Final = 60.0


def node_python() -> list[str]:
    """Return the Python command that imports the swarmpy under test."""
    release = os.environ.get(RELEASE_VARIABLE)
    return [f"{release}/python/bin/python3", "-I"] if release else [sys.executable]


@dataclass(frozen=True)
class NodeLocation:
    """A node's network location.

    Args:
        address: the address at which other nodes reach it.
        netns: the path of its network namespace; None is the host's.
        shared: whether other programs may also listen on the address.
    """

    address: str
    netns: Path | None = None
    shared: bool = False

    @property
    def nsenter(self) -> tuple[str, ...]:
        """A command prefix that runs a program in this location's network namespace."""
        # `ip netns exec` would hide the cgroup mounts.
        return ("nsenter", f"--net={self.netns}") if self.netns else ()


class Node:
    """A node that belongs to a `Cluster`, or stands alone. Its processes are only ever killed by pid."""

    def __init__(
        self,
        name: str,
        location: NodeLocation,
        state_dir: Path,
        *,
        log_path: Path | None = None,
        options: Sequence[str] = STOP_TASKS,
        environ: Mapping[str, str] = os.environ,
        wrap: Sequence[str] = (),
        sources: Path = ROOT,
    ) -> None:
        """Configure the node without starting it.

        Args:
            log_path: receives the processes' standard error; None puts it next to the state directory.
            options: swarmpyd options, in addition to the state directory and address.
            environ: the processes' environment; the attribute may be changed before a restart.
            wrap: a command prefix that execs swarmpyd; the attribute may be changed before a restart.
            sources: the source tree to run; the attribute may be changed before a restart.
        """
        self.name = name
        self.location = location
        self.state_dir = state_dir
        self.log_path = log_path or state_dir.with_name(f"{state_dir.name}.log")
        self.daemon: subprocess.Popen[bytes] | ForkedProcess | None = None
        self._mark = uuid.uuid4().hex
        self._options = tuple(options)
        self.wrap = tuple(wrap)
        self.sources = sources
        self.environ: dict[str, str] = {**NO_DOCKER_HUB, **environ, "PYTHONPATH": str(ROOT)}
        self._client: Client | None = None

    @property
    def address(self) -> str:
        return self.location.address

    # Clients.

    @property
    def client(self) -> Client:
        """A client of this node, cached until `close`. Needs a running event loop."""
        if self._client is None:
            self._client = self.connect()
        return self._client

    def connect(self, *, timeout_s: float = 10.0) -> Client:
        """Return a new client of this node; needs a running event loop, and the caller closes it."""
        return Client.connect(state_dir=self.state_dir, timeout_s=timeout_s)

    async def close(self) -> None:
        """Close the cached client."""
        if self._client is not None:
            await self._client.aclose()
            self._client = None

    async def cli(
        self,
        *args: str,
        check: bool = True,
        stdin: bytes = b"",
        environ: Mapping[str, str] = MappingProxyType({}),
        timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> Output:
        """Run a CLI command against this node.

        Args:
            environ: environment variables to add to the node's.

        Raises:
            RuntimeError: `check` is set and the exit status is not 0.
            TimeoutError: the command did not exit in time.
        """
        command = ("--state-dir", str(self.state_dir), *args)
        async with asyncio.timeout(timeout_s):
            done = await command_line.run(command, {**self.environ, **environ}, stdin=stdin)
        if check and done.status:
            raise RuntimeError(f"`swarmpy {' '.join(args)}` on {self.name} failed: {done.err.strip()}")
        return done

    def supervisor(self) -> SupervisorClient:
        """Return a client of the node's swarmpyd; use it as a context manager."""
        return SupervisorClient(socket_path(self.state_dir))

    def status(self) -> dict[str, Any]:
        """Return the supervisor's status report."""
        with self.supervisor() as client:
            return client.status()

    def log(self) -> str:
        """Return what the node's processes wrote to standard error."""
        return self.log_path.read_text() if self.log_path.exists() else ""

    # Lifecycle.

    def start(self) -> None:
        """Start swarmpyd, which reattaches to what a killed swarmpyd left running. `ready` waits until it responds."""
        python = node_python() if self.sources == ROOT else [str(python_for(self.sources))]
        command = [*python, "-m", "swarmpy.daemon", "--state-dir", str(self.state_dir), "--addr", self.address]
        environ = {**self.environ, processes.MARK_VARIABLE: self._mark, "SWARMPY_HOSTNAME": self.name}
        # PYTHONSAFEPATH keeps the working directory from shadowing `sources`.
        environ |= {"PYTHONPATH": str(self.sources), "PYTHONSAFEPATH": "1"}
        args = [*command, *self._options]
        with self.log_path.open("ab") as log, Path(os.devnull).open("rb") as null:
            if os.environ.get(PRELOADED_VARIABLE) and self.sources == ROOT and not self.wrap:
                streams = (null.fileno(), log.fileno(), log.fileno())
                self.daemon = ForkedProcess(args, environ, streams, netns=self.location.netns, outlives=True)
                return
            # Use a new session, so that Ctrl-C reaches only the cluster's owner, which then stops the nodes.
            self.daemon = subprocess.Popen(
                [*self.location.nsenter, *self.wrap, *args],
                env=environ,
                stdin=null,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    async def ready(self) -> None:
        """Wait until the node's supervisor and worker respond.

        Raises:
            RuntimeError: swarmpyd exited.
            TimeoutError: the node did not respond in time.
        """
        async with self.connect() as client:
            await until(lambda: self._is_responding(client), what=f"{self.name} responds", deadline_s=READY_TIMEOUT_S)

    async def _is_responding(self, client: Client) -> bool:
        if self.daemon is not None and self.daemon.poll() is not None:
            raise RuntimeError(f"swarmpyd of {self.name} exited:\n{self.log()}")
        if probe_socket(self.state_dir / "run" / "node.sock"):
            return False
        try:
            await client.node.info(timeout_s=2.0)
            return self.daemon is None or bool(self.status()["pid"] == self.daemon.pid)
        except SwarmError:
            return False

    async def restart(self) -> None:
        """Restart the node gracefully, and wait until it responds."""
        await self.close()
        self.terminate()
        await asyncio.to_thread(self.wait_stopped)
        self.start()
        await self.ready()

    async def restart_daemon(self) -> None:
        """Restart swarmpyd while the tasks and HAProxy keep running, and wait until the node responds."""
        await self.close()
        with self.supervisor() as supervisor:
            supervisor.shutdown(tasks=False)
        assert self.daemon is not None, "the node was started"
        await asyncio.to_thread(self.daemon.wait, STOP_TIMEOUT_S)
        self.start()
        await self.ready()

    def terminate(self) -> None:
        """Ask swarmpyd to stop; `wait_stopped` waits for it."""
        self.thaw()
        if self.daemon is not None and self.daemon.poll() is None:
            self.daemon.terminate()

    def wait_stopped(self) -> list[str]:
        """Wait for swarmpyd to exit, and return a line for each leaked resource. Leaked processes are killed."""
        if self.daemon is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.daemon.wait(STOP_TIMEOUT_S)
        left = self.leftovers()
        if left:
            self.power_off()
        return left

    # Processes.

    def pids(self) -> dict[str, int]:
        """Return the pids of the node's running system processes by name: swarmpyd, worker, manager and so on."""
        found = processes.recorded_pids(self.state_dir)
        if self.daemon is not None and self.daemon.poll() is None:
            found["swarmpyd"] = self.daemon.pid
        return found

    def pid(self, process: str) -> int:
        """Return the pid of a system process. Raises RuntimeError if it is not running."""
        try:
            return self.pids()[process]
        except KeyError:
            raise RuntimeError(f"{process} of {self.name} is not running") from None

    def manager_pid(self) -> int:
        return self.pid("manager")

    def processes(self) -> list[int]:
        """Return the pids of all of the node's running processes, including tasks."""
        return processes.node_pids(self.state_dir, self._mark)

    def kill(self, process: str) -> int:
        """Kill one of the node's processes with SIGKILL, wait for it to exit, and return its pid."""
        pid = self.pid(process)
        os.kill(pid, signal.SIGKILL)
        if process == "swarmpyd" and self.daemon is not None:
            self.daemon.wait(STOP_TIMEOUT_S)
        else:
            blocking_until(lambda: not processes.is_running(pid), what=f"{process} of {self.name} is dead")
        return pid

    def power_off(self) -> None:
        """Simulate a power failure: kill the node and its tasks, and remove its cgroups."""
        if "swarmpyd" in self.pids():
            self.kill("swarmpyd")  # first, so that it does not restart the others
        processes.kill_all(self.processes)
        processes.kill_all(self._cgroup_pids)  # containers, which have neither the node's mark nor its directories
        for top in self.cgroups():
            remove_cgroup_tree(top)

    def freeze(self, process: str = "") -> None:
        """Suspend one process, or the whole node, with SIGSTOP to simulate an overloaded machine. `thaw` resumes it."""
        processes.send_signal([self.pid(process)] if process else self.processes(), signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume all suspended processes."""
        processes.send_signal(self.processes(), signal.SIGCONT)

    def restart_process(self, process: str) -> None:
        """Ask the supervisor to restart one process gracefully."""
        with self.supervisor() as client:
            client.call("restart", process=process)

    # Leak checks.

    def leftovers(self) -> list[str]:
        """Return a line for each process, cgroup and socket that a stopped node has leaked."""
        left = [f"process {pid}: {processes.read_command_line(pid)}" for pid in self.processes()]
        left += [f"cgroup {path}" for path in self.cgroups()]
        left += [
            f"UNIX socket {line.split()[-1]}" for line in self._read_proc_net("unix") if str(self.state_dir) in line
        ]
        if not self.location.shared:
            left += [f"listening on {self.address}:{port}" for port in self.listening_ports()]
        return [f"{self.name}: {line}" for line in left]

    def cgroups(self) -> list[Path]:
        """Return this node's directories in the machine's cgroup hierarchies."""
        key = hashlib.sha256(str(self.state_dir.resolve()).encode()).hexdigest()[:12]
        top = Path("/sys/fs/cgroup")
        return [*top.glob(f"swarmpy/{key}"), *top.glob(f"*/swarmpy/{key}")]

    def _cgroup_pids(self) -> list[int]:
        pids: set[int] = set()
        for path in (path for top in self.cgroups() for path in top.rglob("cgroup.procs")):
            pids.update(map(int, path.read_text().split()))
        return [pid for pid in pids if processes.is_running(pid)]

    def listening_ports(self) -> list[int]:
        """Return the listening TCP ports on this node's address."""
        address = ip_address(self.address)
        wanted = "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", address.packed))
        fields = (line.split() for line in self._read_proc_net("tcp" if address.version == 4 else "tcp6"))
        return sorted(int(f[1].split(":")[1], 16) for f in fields if f[1].startswith(wanted) and f[3] == "0A")

    def _read_proc_net(self, name: str) -> list[str]:
        """Return the rows of a /proc/net table in this node's network namespace."""
        return open_in(self.location.netns, Path(f"/proc/thread-self/net/{name}").read_text).splitlines()[1:]


def remove_cgroup_tree(top: Path) -> None:
    for directory in (*sorted(filter(Path.is_dir, top.rglob("*")), reverse=True), top):
        blocking_until(partial(_try_remove_cgroup, directory), what=f"{directory} is empty")


def _try_remove_cgroup(cgroup: Path) -> bool:
    """Try to remove a cgroup, and return whether it is gone. It stays busy briefly after its processes die."""
    try:
        cgroup.rmdir()
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno == errno.EBUSY:
            return False
        raise
    return True
