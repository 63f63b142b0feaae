"""The supervisor: manages child processes, serves the control socket, reaps orphans and shuts the node down."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import time

from swarmpy.daemon import access, container_permissions, containerd, haproxy, publish_drivers, wireguard_go
from swarmpy.daemon.address_choice import AddressWatcher, address_fields, choose_addresses, log_changes
from swarmpy.daemon.api_sockets import ApiSockets
from swarmpy.daemon.child import STOPPED, ChildProcess
from swarmpy.daemon.container_shutdown import ContainerShutdown
from swarmpy.daemon.descriptor_store import DescriptorStore
from swarmpy.daemon.full_disk import unmount_run_directory
from swarmpy.daemon.handover import SOCKET as HANDOVER_SOCKET
from swarmpy.daemon.handover import SocketHandoverSender, take_over
from swarmpy.daemon.haproxy_runner import HaproxyRunner
from swarmpy.daemon.installation import WATCHDOG_MODULE, find_installation
from swarmpy.daemon.node_address import address_family
from swarmpy.daemon.notify import ReadinessNotifier, notify
from swarmpy.daemon.orphans import OrphanedTaskExitLog
from swarmpy.daemon.settings import (
    API,
    CONTAINER_SHUTDOWN,
    CONTAINERD,
    DATAPLANE,
    HAPROXY,
    ISOLATED_PYTHON,
    MANAGER,
    PROCESSES,
    PROXY_PROTOCOL_HAPROXY,
    TASKHOST,
    WIREGUARD,
    WORKER,
    child_commands,
    child_environment,
)
from swarmpy.daemon.sockets import BoundSocketRegistry
from swarmpy.daemon.state import VERSION, StartupError, StateDirectory, open_state
from swarmpy.daemon.stderr_forwarder import StderrForwarder, open_forwarder
from swarmpy.daemon.task_shutdown import TASKHOST_SOCKET, TaskShutdown
from swarmpy.linux import oom_score, proc, syscalls
from swarmpy.linux.epoll_loop import Loop
from swarmpy.linux.json_lines import Connection, LineServer, is_listening, log_line
from swarmpy.linux.json_request import Request, RequestError
from swarmpy.linux.spawn import Spawner

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable

    from swarmpy.daemon.settings import Commands, Settings

SOCKET = "supervisor.sock"
NODE_SOCKET = "node.sock"  # the worker's socket for CLI commands
_PORT_PREFIX, _STORED_PREFIX = "port", "kept"  # name prefixes of handed-over sockets
PERSISTENT_CHILDREN = (TASKHOST, CONTAINERD)  # keep running when the supervisor exits, like the tasks they host
_USE_DATA_ADDRESS = (DATAPLANE, WORKER)
_USE_ADDRESSES = (*_USE_DATA_ADDRESS, MANAGER, API)
_HAPROXY_CONFIGS = {HAPROXY: haproxy.CONFIG, PROXY_PROTOCOL_HAPROXY: haproxy.PROXY_PROTOCOL_CONFIG}
EX_TEMPFAIL = 75  # the exit status that asks systemd for a restart


def supervise(settings: Settings) -> int:
    """Run the node in `settings.state_dir` until it is told to stop, and return the exit status.

    For a switch to another release, exec that release's swarmpyd instead of returning.

    Raises:
        StartupError: the node cannot start; the message says why.
    """
    table = child_commands(settings.processes)
    spawner = Spawner()
    state = open_state(settings.state_dir)
    loop = Loop()
    try:
        access.grant_group_access(state.run(""), int(settings.group) if settings.group else None)
        prepare_node(state, settings)
        runtime = containerd.prepare(settings, state.path, state.run, os.environ)
        publish_drivers.write_record(settings.publish_driver, state.run(publish_drivers.RECORD))
        container_permissions.write_record(
            settings.allow_devices, state.run(container_permissions.RECORD), privileged=settings.allow_privileged
        )
        if runtime.missing:
            log_line(f"swarmpyd: no containers: {runtime.missing}")
        supervisor = Supervisor(
            loop, spawner, state, table, runtime, stop_tasks=settings.stop_tasks, api_sockets=settings.api_sockets
        )
        if not oom_score.protect(os.getpid()) and os.geteuid() == 0:
            log_line("swarmpyd: not protected from the OOM killer: that needs the capability SYS_RESOURCE", "info")
        supervisor.start()
        addresses = AddressWatcher(loop, state, settings, supervisor.apply_addresses)
        addresses.start()
        loop.run()
        addresses.close()
        handover = supervisor.close()
    finally:
        loop.close()
        state.close()
        spawner.close()
    if handover:
        handover.hold()
    if supervisor.successor:
        # Give up the protection from the OOM killer before exec. A rollback may return a node that was upgraded
        # directly to release 0.5.0, which would let tasks inherit that protection.
        oom_score.drop_protection(os.getpid())
        try:
            os.execv(supervisor.successor, [supervisor.successor, *json.loads(settings.arguments)])
        except OSError as error:
            raise StartupError(f"cannot run {supervisor.successor}: {error.strerror}") from error
    return EX_TEMPFAIL if supervisor.is_restarting else 0


def prepare_node(state: StateDirectory, settings: Settings) -> None:
    """Update the addresses and boot ID in `node.json`, and clear `run/` after a reboot.

    Raises:
        StartupError: an address does not belong to this machine.
    """
    old = state.node
    boot = proc.boot_id()
    node = {
        "version": VERSION,
        **address_fields(old, settings, *choose_addresses(old, settings)),
        "manager": old.get("manager") is True,
        "boot_id": boot,
    }
    # Do not check that the machine has the mesh address. After a reboot, the worker has yet to add it.
    if old.get("mesh_addr"):
        node["mesh_addr"] = old["mesh_addr"]
    if old.get("boot_id") != boot:
        state.clear_run_directory()
    if node != old:
        state.write_node(node)
        log_changes(old, node)


class Supervisor:
    """The core of `swarmpyd`: child processes and the control socket. Call `start`, run the loop, then `close`.

    Attributes:
        is_restarting: whether the supervisor is stopping for an upgrade or a rollback. If so, another swarmpyd starts
            immediately.
        successor: the path of that swarmpyd, if this process is to exec it.
    """

    def __init__(
        self,
        loop: Loop,
        spawner: Spawner,
        state: StateDirectory,
        table: Commands,
        runtime: containerd.ContainerdChoice,
        *,
        stop_tasks: bool,
        api_sockets: str = "",
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._loop = loop
        self._state = state
        self._wall_clock = wall
        self._stop_tasks = stop_tasks
        self._stopping = False
        self.is_restarting, self.successor = False, ""
        self._installation = find_installation(sys.executable)
        self._left_running = set(PERSISTENT_CHILDREN)
        self._task_shutdown: TaskShutdown | None = None
        self._readiness = ReadinessNotifier()
        self._sockets = BoundSocketRegistry(loop)
        # Holds sockets from other network namespaces, which this process cannot bind itself.
        self._descriptors = DescriptorStore()
        self._orphans = OrphanedTaskExitLog(state.run("exits"))
        self._server = LineServer(loop, state.run(SOCKET), self._handle)
        self._runtime = runtime
        self._containerd_stderr = open_forwarder(loop, state.run("containerd.output")) if runtime.argv else None
        self._commands, self._spawner = table, spawner
        self._environment = child_environment(os.environ)
        self._children = {name: self._new_child(name) for name in PROCESSES}
        self._haproxy_stderr: StderrForwarder | None = None
        self._haproxies = {
            name: HaproxyRunner(name, state.run(config), self._new_haproxy, loop, wall)
            for name, config in _HAPROXY_CONFIGS.items()
        }
        self._wireguard = self._new_child(WIREGUARD)
        self._container_shutdown_helper = self._new_child(CONTAINER_SHUTDOWN)
        self._api = ApiSockets(loop, self._children[API], state.run(TASKHOST_SOCKET))
        self._api.open(api_sockets)
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.on_signal(signum, lambda: self._stop(tasks=self._stop_tasks))
        loop.on_signal(signal.SIGCHLD, self._reap)

    def _new_child(self, name: str) -> ChildProcess:
        variables = {CONTAINERD: {"PATH": self._runtime.path}, WIREGUARD: wireguard_go.ENVIRONMENT}
        return ChildProcess(
            name,
            self._command_line(name),
            self._environment | variables.get(name, {}),
            loop=self._loop,
            spawner=self._spawner,
            run_path=self._state.run,
            wall=self._wall_clock,
            on_gone={API: self._on_api_exit, DATAPLANE: self._on_dataplane_exit}.get(name, self._on_child_exit),
            stderr=self._containerd_stderr.path if name == CONTAINERD and self._containerd_stderr else None,
            niceness=wireguard_go.NICENESS if name == WIREGUARD else None,
        )

    def _new_haproxy(self, name: str, argv: list[str]) -> ChildProcess:
        return ChildProcess(
            name,
            argv,
            self._environment | haproxy.ENVIRONMENT,
            loop=self._loop,
            spawner=self._spawner,
            run_path=self._state.run,
            wall=self._wall_clock,
            on_gone=self._on_haproxy_exit,
            stdout=self._state.run(haproxy.REQUESTS),
            stderr=self._state.run(haproxy.OUTPUT),
        )

    def _haproxy_children(self) -> list[ChildProcess]:
        return [child for runner in self._haproxies.values() for child in runner.children]

    def _command_line(self, name: str) -> list[str]:
        if name == CONTAINERD:
            return list(self._runtime.argv)
        if name == WIREGUARD:
            return wireguard_go.command_line(self._state.run(wireguard_go.DEVICE_FILE))
        node = self._state.node
        options = ["--state-dir", self._state.path, "--addr", str(node["addr"]), "--data-addr", str(node["data_addr"])]
        if name in _USE_DATA_ADDRESS and node.get("mesh_addr"):
            options += ["--mesh-addr", str(node["mesh_addr"])]
        return [*self._commands[name], *options]

    def start(self) -> None:
        """Reattach to the child processes that an earlier supervisor left running, and start the missing children."""
        follows_stop = self._inherit_sockets()
        for name, child in self._children.items():
            wanted = self._should_run(name)
            reattached = child.reattach(any_command=name == TASKHOST)
            if not wanted:
                child.stop()
            elif not reattached:
                child.ensure_running()
            elif name == DATAPLANE and follows_stop:
                child.restart()  # the data plane kept running while swarmpyd was down, and may be from another release
            elif name == WORKER and is_listening(self._state.run(NODE_SOCKET)):
                self._readiness.on_worker_ready()  # the worker reported readiness to the previous supervisor

        for runner in self._haproxies.values():
            runner.reattach()
        self._sync_haproxy()
        self._wireguard.reattach(any_command=True)
        self._sync_wireguard()
        self._api.watch()
        for child in (*self._children.values(), *self._haproxy_children(), self._wireguard):
            # Protect the children from the OOM killer, except the task host. A task host from release 0.5.0 would let
            # its tasks inherit the protection.
            if child.alive and child.name != TASKHOST:
                oom_score.protect(child.pid)

    def _sync_haproxy(self, name: str = "") -> None:
        """Start, restart or stop the named HAProxy, or each, to match its configuration file."""
        for runner in (runner for key, runner in self._haproxies.items() if name in ("", key)):
            if runner.is_configured:
                self._open_haproxy_output()
            runner.sync()

    def _open_haproxy_output(self) -> None:
        if self._haproxy_stderr is None:
            self._haproxy_stderr = open_forwarder(self._loop, self._state.run(haproxy.OUTPUT), haproxy.NOISE_MARKERS)
        with contextlib.suppress(OSError):  # it exists, or HAProxy's start reports that it is missing
            os.mkfifo(self._state.run(haproxy.REQUESTS), 0o600)

    def _sync_wireguard(self) -> None:
        """Start or stop wireguard-go, as the worker has requested. A running wireguard-go is never restarted."""
        if not os.path.exists(self._state.run(wireguard_go.DEVICE_FILE)):
            self._wireguard.stop()
        elif not self._wireguard.alive and (argv := self._command_line(WIREGUARD)):
            self._wireguard.set_command(argv)
            self._wireguard.ensure_running()

    def _inherit_sockets(self) -> bool:
        """Take over the sockets of a supervisor that was stopped, and return whether there were any."""
        inherited = take_over(self._state.run(HANDOVER_SOCKET))
        for name, fd in inherited.items():
            kind, _, rest = name.partition("/")
            (self._sockets if kind == _PORT_PREFIX else self._descriptors).inherit(rest, fd)
        self._sockets.mark_all_unclaimed()
        return bool(inherited)

    def _on_dataplane_exit(self) -> None:
        self._sockets.mark_all_unclaimed()
        self._on_child_exit()

    def _on_haproxy_exit(self) -> None:
        for runner in self._haproxies.values():
            runner.forget_exited()
        self._on_child_exit()

    def _on_api_exit(self) -> None:
        self._api.on_server_exit()
        self._on_child_exit()

    def _should_run(self, name: str) -> bool:
        if name == CONTAINERD:
            return bool(self._runtime.argv)
        if name == API:
            return False  # started on the first connection
        return name != MANAGER or self._state.node["manager"] is True

    def close(self) -> SocketHandoverSender | None:
        """Close all sockets, unless the tasks keep running.

        In that case, return a `SocketHandoverSender` that passes the sockets to the next supervisor.
        """
        for forwarder in (self._containerd_stderr, self._haproxy_stderr):
            if forwarder:
                forwarder.close()
        self._server.close()
        if self._stop_tasks:
            self._sockets.close()
            self._descriptors.close()
            unmount_run_directory(self._state.path)
            return None
        detached = {f"{_PORT_PREFIX}/{name}": fd for name, fd in self._sockets.detach_all().items()}
        stored = self._descriptors.detach_all(with_key=self.is_restarting)
        detached |= {f"{_STORED_PREFIX}/{name}": fd for name, fd in stored.items()}
        data_plane = self._children[DATAPLANE]
        try:
            if detached:
                pidfd = data_plane.detach() if data_plane.alive else None
                return SocketHandoverSender(self._state.run(HANDOVER_SOCKET), detached, pidfd)
        except OSError as error:
            log_line(f"swarmpyd: closed the load balancer's ports: {error}")
        data_plane.stop()
        return None

    def _handle(self, request: Request, _connection: Connection) -> None:
        match request.op:
            case "status":
                request.respond_ok(**self._status())
            case "bind":
                self._sockets.bind(request, str(self._state.node.get("mesh_addr", "")))
            case "unbind":
                self._sockets.unbind(request)
            case "give":
                self._sockets.receive(request)
            case "keep":
                self._descriptors.store(request)
            case "kept":
                self._descriptors.fetch(request)
            case "keep_only":
                self._descriptors.retain(request)
            case "api_socket":
                self._api.send_socket(request)
            case "ready":
                self._readiness.on_worker_ready()
                request.respond_ok()
            case "exits":
                pids = set(request.get_int_list("pids", minimum=1, maximum=1 << 30)) if request.has("pids") else None
                # A task may have exited in this loop iteration, before its SIGCHLD was handled.
                self._reap()
                request.respond_ok(exits=self._orphans.find(pids))
            case "set_role" | "set_mesh_addr" | "sync_haproxy" | "sync_wireguard" | "restart":
                self._reject_if_stopping()
                self._change_children(request)
                request.respond_ok()
            case "replace_haproxy":
                self._reject_if_stopping()
                if (runner := self._haproxies.get(request.get_str("process"))) is None:
                    raise RequestError("not_found", f"the HAProxy processes are {', '.join(self._haproxies)}")
                runner.handle(request)
            case "switch" | "exit_for_restart":
                self._stop_for_restart(request)
            case "shutdown":
                tasks = request.get_bool("tasks", default=False)
                request.respond_ok()
                self._stop(tasks=tasks)
            case _:
                raise RequestError("invalid", f"unknown supervisor operation {request.op!r}")

    def _change_children(self, request: Request) -> None:
        match request.op:
            case "set_role":
                self._set_role(manager=request.get_bool("manager"))
            case "set_mesh_addr":
                self._set_mesh_addr(request.get_str("address", longest=64) if request.has("address") else "")
            case "sync_haproxy":
                self._sync_haproxy(request.get_str("process", ""))
            case "sync_wireguard":
                self._sync_wireguard()
            case "restart":
                self._restart(request.get_str("process"))

    def _status(self) -> dict[str, object]:
        optional = (*(runner.current for runner in self._haproxies.values()), self._wireguard)
        children = self._children | {child.name: child for child in optional if child.state != STOPPED}
        return {
            "pid": os.getpid(),
            "boot_id": self._state.node["boot_id"],
            "stopping": self._stopping,
            "restarting": self.is_restarting,
            "keeps_tasks": not self._stop_tasks,
            "sockets": len(self._sockets) + len(self._descriptors),
            "processes": {name: child.report() for name, child in children.items()},
            "node": self._state.node,
            "release": self._installation.running if self._installation else "",
            "has_service_manager": "NOTIFY_SOCKET" in os.environ,
        }

    def _stop_for_restart(self, request: Request) -> None:
        """Stop this supervisor and leave the tasks running.

        After a `switch` request, this process execs the requested release's swarmpyd. Otherwise, systemd restarts it.
        """
        self._reject_if_stopping()
        successor = self._begin_trial(request.get_str("release")) if request.op == "switch" else ""
        request.respond_ok()
        self._stop(tasks=False, is_restarting=True, successor=successor)

    def _begin_trial(self, release: str) -> str:
        """Start the watchdog for a trial of another release, and return the path of that release's swarmpyd."""
        if self._installation is None:
            raise RequestError("failed", "this swarmpyd was not installed from a release archive")
        command = [*ISOLATED_PYTHON, "-m", WATCHDOG_MODULE, self._state.path, release]
        pidfd = syscalls.pidfd_open(os.getpid())
        try:
            self._installation.begin_trial(release)
            stdin = [(os.POSIX_SPAWN_DUP2, pidfd, 0)]
            # Use `setpgroup` instead of `setsid`. The Python in release archives is built for an old glibc, whose
            # posix_spawn does not support `setsid`.
            os.posix_spawn(command[0], command, child_environment(os.environ), file_actions=stdin, setpgroup=0)
        except OSError as error:
            raise RequestError("failed", f"cannot start a trial of release {release}: {error}") from error
        finally:
            os.close(pidfd)
        log_line(f"swarmpyd: switching to release {release}", "info")
        return self._installation.daemon_of(release)

    def _set_role(self, *, manager: bool) -> None:
        self._update_node_file("manager", manager)
        if manager:
            self._children[MANAGER].ensure_running()
        else:
            self._children[MANAGER].stop()

    def _set_mesh_addr(self, address: str) -> None:
        """Set the node's mesh address (empty clears it), and restart the processes that use it for task traffic."""
        if address and address_family(address) is None:
            raise RequestError("invalid", f"{address!r} is not an IP address")
        self._update_node_file("mesh_addr", address)
        self.apply_addresses()

    def apply_addresses(self) -> None:
        """Restart each child process whose addresses differ from the addresses in `node.json`."""
        for name in _USE_ADDRESSES:
            self._children[name].set_command(self._command_line(name))

    def _update_node_file(self, key: str, value: object) -> None:
        if value == self._state.node.get(key):
            return
        try:
            self._state.write_node({**self._state.node, key: value})
        except OSError as error:
            raise RequestError("failed", f"cannot write node.json: {str(error.strerror).lower()}") from error

    def _restart(self, name: str) -> None:
        if name == HAPROXY:
            self._restart_haproxy()
            return
        child = self._children.get(name)
        if child is None:
            raise RequestError(
                "not_found", f"there is no process {name!r}; the processes are {', '.join(self._children)}"
            )
        if not self._should_run(name):
            reason = "is not a manager" if name == MANAGER else "does not currently need it"
            raise RequestError("failed", f"this node {reason}, so its {name} process cannot be restarted")
        child.restart()

    def _restart_haproxy(self) -> None:
        if not (configured := [runner.current for runner in self._haproxies.values() if runner.is_configured]):
            raise RequestError("failed", "this node serves no routes, so it runs no HAProxy")
        for child in configured:
            child.restart()

    def _reject_if_stopping(self) -> None:
        if self._stopping:
            raise RequestError("unavailable", "the node is stopping")

    def _reap(self) -> None:
        """Reap every child that has exited. Record the exits of orphaned tasks, since a task host may ask for them."""
        helpers = (self._wireguard, self._container_shutdown_helper)
        children = (*self._children.values(), *self._haproxy_children(), *helpers)
        ours = {child.pid: child for child in children if child.alive}
        while True:
            try:
                info = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return
            if info is None:
                return
            if child := ours.pop(info.si_pid, None):
                child.check()
                continue
            stat = proc.read_stat(info.si_pid)
            os.waitpid(info.si_pid, 0)
            # Record only session leaders, since every task is one. The other orphans are processes that tasks left
            # behind, and nothing needs their exit status.
            if stat and stat.session == info.si_pid:
                self._orphans.add(info.si_pid, stat.start_time, proc.wait_status(info), self._wall_clock())

    def _stop(self, *, tasks: bool, is_restarting: bool = False, successor: str = "") -> None:
        """Start the shutdown. First stop the child processes that running tasks do not depend on.

        If `tasks` is set, the tasks are stopped afterwards.
        """
        # Set these even during a shutdown, so that a stop request cancels a restart that is in progress.
        self.is_restarting, self.successor = is_restarting, successor
        if self._stopping:
            return
        self._stopping = True
        self._stop_tasks = tasks
        # Do not send STOPPING=1 for a restart: systemd would wait for this process to exit and kill the next swarmpyd.
        if not is_restarting:
            notify("STOPPING=1")
        log_line("swarmpyd: stopping" + (" with all tasks" if tasks else "; tasks keep running"), "info")
        self._api.release(for_good=tasks)
        # Leave wireguard-go running. It carries the tasks' traffic until they have stopped and its device is deleted.
        self._wireguard.disable_restart()
        for child in self._haproxy_children():
            if tasks:
                child.stop()
            else:
                child.disable_restart()  # this HAProxy keeps serving, and the next supervisor reattaches to it
        if not tasks and len(self._sockets) + len(self._descriptors):
            self._left_running.add(DATAPLANE)  # running tasks need the data plane's DNS server
        for name, child in self._children.items():
            # If the tasks keep running, the manager is stopped later: the worker may need it to announce the restart.
            if name not in self._left_running and (tasks or name != MANAGER):
                child.stop()
        self._continue_shutdown()

    def _on_child_exit(self) -> None:
        worker = self._children[WORKER]
        if self._stopping:
            self._continue_shutdown()
        elif not worker.alive:
            self._readiness.on_worker_exit(worker.failure_reason)

    def _continue_shutdown(self) -> None:
        """Continue the shutdown, if all the child processes that were told to stop have exited.

        The next step is to stop the tasks, or to exit and leave the tasks running.
        """
        if self._task_shutdown:
            return
        if self._children[WORKER].state == STOPPED:
            self._children[MANAGER].stop()
        if any(child.state != STOPPED for name, child in self._children.items() if name not in self._left_running):
            return
        if self._stop_tasks and any(child.alive for child in self._haproxy_children()):
            return
        if self._stop_tasks:
            containers = ContainerShutdown(
                self._loop, self._children[CONTAINERD], self._container_shutdown_helper, self._state.run, self._runtime
            )
            self._task_shutdown = TaskShutdown(
                self._loop, self._children[TASKHOST], containers, self._state, self._loop.stop
            )
            self._task_shutdown.start()
        else:
            # Do not restart the remaining children while this process is exiting.
            for name in self._left_running:
                self._children[name].disable_restart()
            self._loop.stop()
