"""Entry point of the data plane process: argument parsing, wiring and shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import ipaddress
import os
import random
import resource
import signal
import time
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import uvloop

from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import Code, SwarmError
from swarmpy.linux.json_lines import is_listening
from swarmpy.util import log as logs
from swarmpy.util.aio.workarounds import backport_timeout_fix
from swarmpy.util.bootstrap import startup, startup_error
from swarmpy.util.bootstrap.child_options import exit_with_usage_error, read_options
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.dataplane.balancer_processes.balancers import LoadBalancerGroup
from swarmpy.worker.dataplane.balancer_processes.launcher import child_process, default_process_count, wait_until_busy
from swarmpy.worker.dataplane.control import ControlServer
from swarmpy.worker.dataplane.plane import DataPlane
from swarmpy.worker.dataplane.port_access import GUARDED_PORTS_FILE, NodeRows, admits
from swarmpy.worker.dataplane.proxy.api import BalancerLimits
from swarmpy.worker.dataplane.sockets import (
    InProcessSocketProvider,
    PinnedNamespaces,
    SocketProvider,
    SupervisorSocketProvider,
)
from swarmpy.worker.machine.publish_addresses import default_publish_addresses

DNS_PORTS: Final = (53, 5354)
RESOLV_CONF: Final = Path("/etc/resolv.conf")
EX_CONFIG: Final = 78
EX_TEMPFAIL: Final = 75
MAX_UNIX_PATH_BYTES: Final = 107
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class DataPlaneSettings:
    """The data plane's command-line settings.

    Attributes:
        data_address: the address on which DNS and the tasks' ports are served.
        public_address: the address for clients outside the swarm. It differs from `data_address` only on a mesh.
        dns_ports: ports to try for DNS, in order; 0 picks any free port.
        resolv_conf: lists the upstream servers for tasks' external DNS queries.
    """

    state_dir: Path
    data_address: str
    public_address: str
    dns_ports: tuple[int, ...]
    log_level: str
    resolv_conf: Path = RESOLV_CONF

    @property
    def directory(self) -> Path:
        return self.state_dir / "dataplane"

    @property
    def control_path(self) -> Path:
        return self.state_dir / "run" / "dataplane.sock"

    @property
    def supervisor_path(self) -> Path:
        return socket_path(self.state_dir)

    @property
    def error_path(self) -> Path:
        return startup_error.error_file_path(self.state_dir / "run", "dataplane")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the data plane until SIGTERM and return the exit code (78 for a configuration error)."""
    settings = parse_args(argv)
    logs.configure("dataplane", level=settings.log_level)
    backport_timeout_fix()
    try:
        with lock_state_directory(settings):
            raise_descriptor_limit()
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                runner.run(serve(settings, clock=SystemClock()))
    except SwarmError as error:
        log.error("dataplane_start_failed", error=error.message)
        with contextlib.suppress(OSError):  # the error is already in the log
            settings.error_path.write_text(error.message + "\n")
        return EX_TEMPFAIL if error.retryable else EX_CONFIG
    return 0


def parse_args(argv: Sequence[str] | None) -> DataPlaneSettings:
    """Parse the command line, and exit if it is invalid.

    `--dns-port`, `--resolv-conf` and `--log-level` are for tests and benchmarks; swarmpyd does not pass them.
    """
    options = read_options(argv, more=("--dns-port", "--resolv-conf", "--log-level"))
    port = options.get("--dns-port")
    return DataPlaneSettings(
        state_dir=Path(options["--state-dir"]),
        data_address=_parse_address(options["--mesh-addr"] or options["--data-addr"]),
        public_address=_parse_address(options["--data-addr"]),
        dns_ports=DNS_PORTS if port is None else (_parse_port(port),),
        log_level=options.get("--log-level", "info"),
        resolv_conf=Path(options.get("--resolv-conf", RESOLV_CONF)),
    )


def _parse_address(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        exit_with_usage_error(f"{text!r} is not an IP address")


def _parse_port(text: str) -> int:
    if not text.isdecimal() or int(text) > 65535:
        exit_with_usage_error(f"{text!r} is not a port from 0 to 65535")
    return int(text)


@contextlib.contextmanager
def lock_state_directory(settings: DataPlaneSettings) -> Iterator[None]:
    """Create the data plane's directory, and lock it for the duration of the context.

    Raises:
        SwarmError: the directory is unusable, or another data plane has locked it.
    """
    length = len(os.fsencode(settings.control_path))
    if length > MAX_UNIX_PATH_BYTES:
        raise SwarmError(
            Code.INVALID_ARGUMENT,
            f"the path {settings.control_path} is {length} bytes long, but the limit for a UNIX socket is "
            f"{MAX_UNIX_PATH_BYTES}; choose a shorter --state-dir",
        )
    try:
        settings.directory.mkdir(parents=True, exist_ok=True, mode=0o750)
        settings.control_path.parent.mkdir(exist_ok=True, mode=0o750)
        settings.error_path.unlink(missing_ok=True)
        lock = (settings.directory / "lock").open("w")
    except OSError as error:
        raise SwarmError(
            Code.PERMISSION_DENIED,
            f"cannot use the state directory {settings.state_dir}: {error}; check its owner",
        ) from error
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise SwarmError(
                Code.UNAVAILABLE, f"another data plane is running in {settings.directory}; stop it first"
            ) from error
        yield


def raise_descriptor_limit() -> None:
    """Raise the open file limit to the hard limit. Each connection needs two descriptors, each listener one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


async def serve(settings: DataPlaneSettings, *, clock: Clock) -> None:
    """Serve until SIGTERM or SIGINT, then drain."""
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(_log_loop_error)
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    control = ControlServer()
    processes = read_node_file(settings.state_dir).balancer_processes
    nodes = NodeRows()
    balancer = LoadBalancerGroup(
        clock=clock,
        source=settings.data_address,
        limits=BalancerLimits(),
        on_busy_changed=control.busy_changed,
        on_client_waiting=control.client_waiting,
        admits=partial(admits, nodes, settings.state_dir / "run" / GUARDED_PORTS_FILE),
    )
    async with contextlib.AsyncExitStack() as stack:
        plane = DataPlane(
            directory=settings.directory,
            data_address=settings.data_address,
            public_address=settings.public_address,
            published_on=default_publish_addresses(settings.state_dir, settings.public_address),
            dns_ports=settings.dns_ports,
            clock=clock,
            sockets=stack.enter_context(open_socket_provider(settings, clock)),
            balancer=balancer,
            namespaces=PinnedNamespaces(),
            rng=random.SystemRandom(),
            resolv_conf=settings.resolv_conf,
            on_message=control.send,
            nodes=nodes,
        )
        plane.restore()
        startup.enable_gc()
        # Bind the ports before the worker can connect. Otherwise it would see no port conflicts, and would add DNAT
        # rules for ports that another program holds.
        await plane.listen()
        await control.start(settings.control_path, plane)
        stack.push_async_callback(control.close)
        async with run_in_background(run_balancer_processes(balancer, processes, settings, clock)):
            async with run_in_background(plane.run()):
                await stop.wait()
            log.info("dataplane_stopping")
            await plane.close()
    log.info("dataplane_stopped")


@contextlib.asynccontextmanager
async def run_in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run `work` in the background for the duration of the context, and propagate its exceptions."""
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(work)
        yield
        task.cancel()


async def run_balancer_processes(
    balancer: LoadBalancerGroup, processes: int, settings: DataPlaneSettings, clock: Clock
) -> None:
    """Run `processes` load balancer processes, counting this one.

    If `processes` is 0, derive the number from the CPU count, and start the children only once this process is busy.
    """
    children = (processes or default_process_count(len(os.sched_getaffinity(0)))) - 1
    if not children:
        return
    if not processes:
        await wait_until_busy(clock, time.process_time, balancer.has_connections)
    start = partial(child_process, log_level=settings.log_level, source=settings.data_address)
    await balancer.run_children(children, start)


def _log_loop_error(_loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
    error = context.get("exception")
    log.error(
        "event_loop_error",
        what=context.get("message"),
        exc_info=error if isinstance(error, BaseException) else None,
    )


@contextlib.contextmanager
def open_socket_provider(settings: DataPlaneSettings, clock: Clock) -> Iterator[SocketProvider]:
    """Yield the socket provider: the supervisor if it is running, otherwise one that binds in this process."""
    provider: SocketProvider
    if is_listening(str(settings.supervisor_path)):
        provider = SupervisorSocketProvider(AsyncSupervisorClient(settings.supervisor_path, timeout_s=2.0), clock=clock)
    else:
        log.info("binding_ports_without_supervisor")
        provider = InProcessSocketProvider()
    try:
        yield provider
    finally:
        provider.close()
