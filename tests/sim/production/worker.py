"""A simulated node that speaks the dispatcher's protocol, with tasks, volumes and a load balancer's tables.

An image's tag says how its tasks behave: `app:7-9000` listens on port 9000, and `app:8-8000-crash` exits at once.
With `-latecrash` a task exits after it has become ready, and with `-deaf` it becomes ready without any listener.
With `-latercrash` it exits only after the default monitor period.
With `-slowstop` it keeps running for `SLOW_STOP_S` after it was told to stop. A task with the command `sleep 20`
completes after that many seconds, and one with `-quits` at once.

A node reports the listener of a task with `-server`, which needs no declared port. With `-slowserver` it opens only a
debugger's port on loopback until `SLOW_START_S`, and with `-loopback` its own port there. A task with
`-slowready` becomes ready only after `SLOW_READY_S`. One with `-lateserver` listens after `LATE_LISTEN_S`, and its node
withholds its readiness as a real node does.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import math
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Protocol

from msgspec import msgpack
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import edge_pb2
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.firewall import FirewallSettings
from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse, explain_faults
from swarmpy.model.cluster.node import Capability, NodeDescription, Platform
from swarmpy.model.networking.endpoints import HostPort, PortHistory, decoder
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.model.reports.stats_report import MIN_PERIOD_S, StatsReport
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.storage.image_volumes import unnamed_data_paths
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume_claim import slot_key
from swarmpy.model.storage.volume_copy import DirectoryWriter, VolumeCopy, VolumeReport
from swarmpy.model.workload import local_restart
from swarmpy.model.workload.local_restart import ACKNOWLEDGEMENT_WAIT_S, LocalRestartPolicy
from swarmpy.model.workload.placeholders import expand, placeholder_values
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import LocalRestarts, TaskStatus
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.health.port_wait import ExpectedPortTracker
from swarmpy.worker.session.messages import inventory as inventory_reply
from swarmpy.worker.session.messages import local_volumes
from swarmpy.worker.volume import inventory
from tests.sim.production.mesh import MeshDevice

LOCAL_DISK = "/disk/"
"""Where each node has its local directories."""
TICK_S = 0.5
STARTUP_S = 2.0
USE_SPEEDUP = 75
"""The model divides the times of a volume's record by this, both the product's and those that the manual promises."""
USE_INTERVAL_S = inventory.USE_INTERVAL_S / USE_SPEEDUP
LATE_CRASH_S = 7.0
LATER_CRASH_S = 13.0
SLOW_STOP_S = 3.0
SLOW_START_S = 70.0
SLOW_READY_S = 40.0
LATE_LISTEN_S = 15.0
DEBUG_PORT = 9229
START_FAULTS = ("crash", "health check", "smoke test")
DESCRIPTION = NodeDescription(
    capabilities=tuple(map(str, Capability)),
    engine_version=__version__,
    platform=Platform("linux", "x86_64"),
    image_port=2380,
)
MISSING_RUNTIME = ProgramFault("runc", "is missing", (ProgramUse.DEFAULT_RUNTIME.value,), "runc")


@dataclass
class Process:
    """A task as it really is, whatever the manager believes.

    Attributes:
        prepared_at, stops_at: when a slow preparation, or a slow stop, will end.
        restart: the time and the history of a restart in place, while the task waits for it.
        is_assigned: False once the manager has withdrawn the task, which is forgotten when it has stopped.
        is_confined: as on a real node, a task can lose its confinement, but gets one only when it is prepared.
    """

    id: str
    node: str
    slot: int
    version: ServiceVersion
    status: TaskStatus
    desired: TaskState = TaskState.READY
    reason: str = ""
    has_corrupt_data: bool = False
    ticks: int = 0
    hostname: str = ""
    prepared_at: float | None = None
    stops_at: float | None = None
    restart: tuple[float, LocalRestarts] | None = None
    is_assigned: bool = True
    is_confined: bool = False

    @property
    def is_running(self) -> bool:
        return self.status.state is TaskState.RUNNING

    @property
    def image(self) -> str:
        return self.version.task.container.image

    @property
    def port(self) -> int:
        return listening_port(self.image)

    @property
    def is_listening(self) -> bool:
        """Whether other tasks can connect to its port."""
        is_observed = self.image.endswith(("server", "-loopback"))
        return self.status.ready and (self.status.has_listened if is_observed else not self.image.endswith("-deaf"))

    def setting(self, name: str) -> str:
        return dict(entry.partition("=")[::2] for entry in self.version.task.container.env).get(name, "")

    @property
    def volumes(self) -> list[str]:
        return [_expand(mount.source, self.slot) for mount in self.version.task.container.mounts]


@functools.cache
def _expand(source: str, slot: int) -> str:
    names = dict.fromkeys(("service_id", "service_name", "node_id", "hostname", "task_id", "task_name"), "")
    return expand(source, placeholder_values(**names, platform=DESCRIPTION.platform, slot_id=SlotId(slot)), {})


def declared_volumes(image: str) -> list[str]:
    """Return the VOLUME paths of an image."""
    return ["/state"] if "-volume" in image else []


def listening_port(image: str) -> int:
    return int(image.split("-")[1])


def is_bad(image: str) -> bool:
    return image.endswith(("crash", "deaf"))


class Observer(Protocol):
    def attach(self, cluster) -> None: ...

    def started(self, process: Process) -> None: ...

    def revived(self, process: Process) -> None:
        """Called after a node without managers has restarted a task in place."""

    def stopping(self, process: Process) -> None:
        """Called before a ready task is stopped on the manager's order."""

    def rebooting(self, worker: Worker) -> None: ...

    def restarting(self, worker: Worker) -> None:
        """Called before a node's worker restarts on the manager's order, for an upgrade or to use the mesh."""

    def pausing(self, process: Process) -> None:
        """Called before a task is paused for a backup."""

    def ticked(self) -> None:
        """Called after each running task has made a write."""


class Worker:
    STARTED_STATE = TaskState.RUNNING
    """The state of a task whose program has just started."""

    def __init__(self, name: str, clock: Clock, observer: Observer) -> None:
        self.name, self._clock, self._observer = name, clock, observer
        self.addr, self.clone_id, self._is_welcomed = name, "", False
        self.state_mark = b""
        self._probe_reply: pb.WorkerMessage | None = None
        self.processes: dict[str, Process] = {}
        self.crashed_tasks: set[str] = set()
        self.volumes: dict[str, VolumeCopy] = {}
        self.removals: set[str] = set()
        self.writers: dict[tuple[str, str], str] = {}  # the latest task of each directory and replica
        self.endpoints = EndpointTable()
        self.mesh = MeshDevice(name)
        self._description = replace(DESCRIPTION, hostname=name)
        self._announced = self._self_description()
        self.routes: dict[str, tuple[str, RouteSpec]] = {}
        self.route_settings = EdgeSpec()
        self.firewall: FirewallSettings | None = None
        self.is_reachable = True
        self.boots, self.boot_time_s, self.reboot_refusal = 1, 30.0, ""
        self.ignores_reboots = self.fails_new_tasks = False
        self.refused_versions: set[tuple[str, str]] = set()  # a service and an image whose new tasks fail
        self.start_faults: dict[str, str] = {}  # by service, how its new tasks fail here: see `_fail_start`
        self.returns_at: float | None = None
        self.has_runtime = self._can_stop = True
        self.pull_time_s = 0.0
        self._is_sick = False
        self._next_session_at = self._next_report_at = 0.0
        self.release, self._created_at = __version__, 0.0
        self.transfer_calls: list[str] = []
        self._versions: dict[str, ServiceVersion] = {}
        self._outbox: asyncio.Queue[pb.WorkerMessage | None] | None = None
        self._half_open: asyncio.Queue[pb.WorkerMessage | None] | None = None
        self._assignments: dict[str, pb.AssignedTask] = {}
        self._ports, self._sequence = itertools.count(20_000), itertools.count(1)

    @property
    def has_session(self) -> bool:
        return self._outbox is not None

    async def connect(self, servicer) -> None:
        """Keep a session with one leader, whenever the node is reachable."""
        while True:
            if self.is_reachable and self._clock.now() < self._next_session_at:
                with contextlib.suppress(SwarmError):  # the leader is not ready, or has given the node up
                    await servicer.Beat(pb.BeatRequest(boot_id=str(self.boots)), self)
            elif self.is_reachable:
                self._outbox = outbox = asyncio.Queue()
                self._is_welcomed = False
                self._announced = description, data_addr = self._self_description()
                hello = pb.Hello(protocol_min=1, protocol_max=1, addr=self.addr, data_addr=data_addr)
                hello.boot_id, hello.answers_probes, hello.clone_id = str(self.boots), True, self.clone_id
                hello.state_mark = self.state_mark
                hello.description.CopyFrom(to_proto(description))
                for process in self.processes.values():
                    process.restart = None  # an exit that is reported is final
                    hello.reports.append(_report(process))
                self._send(hello=hello)
                self.report_volumes()
                if self.routes:
                    self._send(edge_status=edge_pb2.EdgeStatus(revision=0))
                try:
                    with contextlib.suppress(SwarmError):  # the leader ended the session
                        await servicer.Session(self._read(outbox), self)
                finally:
                    self._outbox = None
            await self._clock.sleep(TICK_S)

    async def _read(self, outbox):
        """Yield the messages for the leader. The reply to a probe goes first, as it does before a real welcome."""
        while (message := await outbox.get()) is not None:
            yield message
            if (reply := self._probe_reply) is not None:
                self._probe_reply = None
                yield reply

    def copy_disk(self, addr: str, boots: int) -> Worker:
        """Return a machine at `addr` that has this node's disk as it is now, and is switched off."""
        copy = Worker(self.name, self._clock, self._observer)
        copy.addr, copy.boots, copy.clone_id, copy.state_mark = addr, boots, self.clone_id, self.state_mark
        copy.volumes, copy.removals = dict(self.volumes), set(self.removals)
        copy.writers = dict(self.writers)
        copy.processes = {key: dataclasses.replace(process) for key, process in self.processes.items()}
        copy._versions, copy._assignments = dict(self._versions), dict(self._assignments)
        copy.disconnect(loses_power=True)
        return copy

    def _self_description(self) -> tuple[NodeDescription, str]:
        has_mesh = Capability.MESH in self._description.capabilities
        return replace(self._description, mesh=self.mesh.report if has_mesh else None), self.mesh.data_addr

    def downgrade(self) -> None:
        """Run the last release that had no mesh."""
        capabilities = tuple(one for one in DESCRIPTION.capabilities if one != Capability.MESH)
        self._description = replace(self._description, capabilities=capabilities, engine_version="0.3.0")

    @property
    def has_noticed_fault(self) -> bool:
        return bool(self._description.program_faults)

    def break_runtime(self, *, is_noticed: bool = True) -> None:
        """Remove the runtime. Running tasks continue. If the node does not notice that, its next task does."""
        self.has_runtime = False
        if is_noticed:
            self._description = replace(self._description, program_faults=(MISSING_RUNTIME,))

    def fall_sick(self, fault: ProgramFault, *, can_stop: bool) -> None:
        """Report a fault of the disk or of containerd. Until `repair_runtime`, no task starts."""
        self.has_runtime, self._can_stop, self._is_sick = False, can_stop, True
        self._description = replace(self._description, program_faults=(fault,))

    def repair_runtime(self) -> None:
        self._can_stop, self._is_sick = True, False
        self.has_runtime, self._description = True, replace(self._description, program_faults=())

    def set_memory(self, memory_bytes: int) -> None:
        self._description = replace(self._description, resources=Resources(memory_bytes=memory_bytes))

    def disconnect(self, *, loses_power: bool, closes_stream: bool = True) -> None:
        """Cut the node off. Unless it `closes_stream`, the leader notices only that the heartbeats stop."""
        if self._outbox is not None and closes_stream:
            self._outbox.put_nowait(None)
        elif self._outbox is not None:
            self._half_open = self._outbox
        self._outbox, self.is_reachable = None, False
        self.boots += loses_power
        self.firewall = None  # a new session must send the settings again
        for process in self.processes.values() if loses_power else ():
            process.restart = None
            if not process.status.state.is_stopped:
                self._report_lost(process, "the node restarted")

    def lose_leader(self, search_s: float) -> None:
        """Lose the session. Until the next one opens, only heartbeats reach the leader, through another manager."""
        self.disconnect(loses_power=False)
        self.is_reachable, self._next_session_at = True, self._clock.now() + search_s

    def check_reachable(self) -> None:
        if not self.is_reachable:
            raise SwarmError(Code.UNAVAILABLE, "the node is not connected")

    @contextlib.contextmanager
    def in_transfer_call(self, name: str) -> Iterator[None]:
        """List a call in `transfer_calls` while it runs."""
        self.transfer_calls.append(name)
        try:
            yield
        finally:
            self.transfer_calls.remove(name)

    def pause(self, volume: str) -> None:
        for process in self.processes.values():
            if process.status.ready and volume in process.volumes:
                self._observer.pausing(process)

    def restart(self, release: str) -> None:
        """Restart the worker with another release. Its tasks keep running."""
        self._observer.restarting(self)
        self.release = release
        self._description = replace(self._description, engine_version=release.partition("-")[0])

    def order_reboot(self, boot_id: str) -> str:
        self.check_reachable()
        if boot_id == str(self.boots) and not self.reboot_refusal and not self.ignores_reboots:
            self._observer.rebooting(self)
            self.disconnect(loses_power=True)
            self.returns_at = self._clock.now() + self.boot_time_s
        return self.reboot_refusal

    def report_volumes(self) -> None:
        self._send(local_volumes=local_volumes(self._volume_report()).local_volumes)

    def _volume_report(self) -> VolumeReport:
        local = (record for process in self.processes.values() for record in mounts_of(process.version.task).local)
        paths = {record.mount.source for record in local if not record.volume}
        files = frozenset(path for path in paths if path.startswith(LOCAL_DISK) and path.endswith(".sqlite3"))
        directories = {path: path.startswith(LOCAL_DISK) and path not in files for path in sorted(paths)}
        writers = tuple(DirectoryWriter(*key, task_id) for key, task_id in self.writers.items())
        return VolumeReport(
            self.volumes, frozenset(self.removals), directories=directories, files=files, writers=writers
        )

    def ensure_volume(self, name: str, **changes) -> None:
        """Create a volume if there is none, and change its record."""
        if name not in self.volumes:
            self._created_at = max(self._clock.now(), math.nextafter(self._created_at, math.inf))
        before = self.volumes.get(name)
        self.volumes[name] = replace(before or VolumeCopy(self._created_at, is_empty=True), **changes)
        if self.volumes[name] != before:
            self.report_volumes()

    def tick(self) -> None:
        self._send(heartbeat=pb.Heartbeat())
        if self._is_sick and self._clock.now() >= self._next_report_at:  # the leader needs its unsaved files
            self._next_report_at = self._clock.now() + MIN_PERIOD_S
            self._send(stats=pb.StatsSample(report=msgpack.encode(StatsReport())))
        data_addr = self.mesh.data_addr
        self.mesh.tick()
        if self.mesh.data_addr != data_addr and self.is_reachable:
            self._observer.restarting(self)
        if self._outbox is not None and self._announced != self._self_description():
            self._announced = self._self_description()
            self._outbox.put_nowait(None)  # the next session reports it
        now_s = self._clock.now()
        if self.returns_at is not None and now_s >= self.returns_at:
            self.returns_at, self.is_reachable = None, True
        if self._half_open is not None and self.is_reachable:
            self._half_open.put_nowait(None)
            self._half_open = None
        for process in list(self.processes.values()):
            if process.is_running:
                self._run(process, now_s)
                self.advance_uses(process)
            elif process.status.state is TaskState.PREPARING and process.prepared_at is not None:
                self._follow(process, self._assignments[process.id])
            elif process.restart is not None and now_s >= process.restart[0]:
                self._restart_in_place(process)
            self._forget_if_withdrawn(process)

    def crash(self, process: Process) -> None:
        self.crashed_tasks.add(process.id)
        self._exit(process, state=TaskState.FAILED, exit_code=1, error="exit code 1")

    def _exit(self, process: Process, **fields) -> None:
        """End a task's program. Without a session, plan its restart as a real node does."""
        started_at, task = process.status.at, self._assignments[process.id]
        self._set_status(process, ready=False, **fields)
        mounts = process.version.task.container.mounts
        is_shared = any(mount.driver_options.get("type") == "nfs" and not mount.read_only for mount in mounts)
        if self.has_session or not task.HasField("restart") or process.stops_at is not None or is_shared:
            return
        policy = from_proto(task.restart, LocalRestartPolicy)
        if plan := local_restart.plan_local_restart(process.id, policy, process.status, started_at):
            process.restart = process.status.at + max(ACKNOWLEDGEMENT_WAIT_S, plan.delay_s), plan.history

    def _restart_in_place(self, process: Process) -> None:
        (_, history), process.restart = process.restart, None
        if self.has_runtime:
            ports = process.status.host_ports
            process.status = TaskStatus(TaskState.RUNNING, self._clock.now(), host_ports=ports, local_restarts=history)
            self._observer.revived(process)

    def advance_uses(self, process: Process) -> None:
        process.ticks += 1
        for name, mount in zip(process.volumes, process.version.task.container.mounts, strict=True):
            if name in self.volumes and not mount.read_only and not process.ticks * TICK_S % USE_INTERVAL_S:
                self.ensure_volume(name, used_at=math.nextafter(self.volumes[name].used_at, math.inf))

    def _run(self, process: Process, now_s: float) -> None:
        status, uptime_s = process.status, now_s - process.status.at
        command = (*process.version.task.container.command, *process.version.task.container.args)
        is_refused = self.fails_new_tasks or (process.version.name, process.image) in self.refused_versions
        fails_at_once = not status.ready and (process.image.endswith("-crash") or is_refused)
        fails_late = process.image.endswith("-latecrash") and uptime_s >= LATE_CRASH_S
        fails_later = process.image.endswith("-latercrash") and uptime_s >= LATER_CRASH_S
        if process.stops_at is not None:
            if now_s >= process.stops_at:
                self._set_status(process, state=TaskState.SHUTDOWN, exit_code=0)
        elif not status.ready and (fault := self.start_faults.get(process.version.name)):
            self._fail_start(process, fault, uptime_s)
        elif fails_late and zlib.crc32(process.image.encode()) % 2:  # half of these versions leak, and are evicted
            eviction = {"exit_code": 137, "error": "out of memory: evicted", "reason": Reason.OUT_OF_MEMORY.value}
            self._exit(process, state=TaskState.FAILED, **eviction)
        elif fails_at_once or fails_late or fails_later or process.has_corrupt_data:
            self.crash(process)
        elif process.image.endswith("-quits") or (command[:1] == ("sleep",) and uptime_s >= float(command[1])):
            self._exit(process, state=TaskState.COMPLETE, exit_code=0)
        elif process.image.endswith("-lateserver"):
            self._listen_late(process, uptime_s)
        elif not status.ready and uptime_s >= (SLOW_READY_S if process.image.endswith("-slowready") else STARTUP_S):
            closed = tuple(port.target_port for port in status.host_ports if process.image.endswith("-deaf"))
            self._set_status(process, ready=True, ready_since=now_s, closed_ports=closed)
        elif status.ready and process.image.endswith(("server", "-loopback")):
            is_starting = process.image.endswith("-slowserver") and uptime_s < SLOW_START_S
            listens = process.image.endswith("server") and not is_starting
            ports = (DEBUG_PORT if is_starting else process.port,)
            if (listens, ports) != (status.has_listened, status.listening_ports):
                self._set_status(process, has_listened=listens, listening_ports=ports)

    def _listen_late(self, process: Process, uptime_s: float) -> None:
        ports = (process.port,) if uptime_s >= LATE_LISTEN_S else ()
        if ports != process.status.listening_ports:
            self._set_status(process, has_listened=True, listening_ports=ports)
        history = from_proto(self._assignments[process.id].port_history, PortHistory)
        if not (process.status.ready or ExpectedPortTracker((), 0.0).find_problem(history, ports, uptime_s)):
            self._set_status(process, ready=True, ready_since=self._clock.now())

    def _fail_start(self, process: Process, fault: str, uptime_s: float) -> None:
        if fault == "crash":
            self.crash(process)
        elif fault == "health check" and uptime_s >= LATE_CRASH_S:
            self._exit(process, state=TaskState.FAILED, error="unhealthy: no database", reason=Reason.UNHEALTHY.value)
        elif fault == "readiness check" and not process.status.not_ready_reason:
            self._set_status(process, not_ready_reason="no database")
        elif fault == "smoke test" and not process.status.http_status:
            reason = Reason.SMOKE_TEST_FAILED.value
            self._set_status(process, http_status=500, not_ready_reason="GET /: status 500", reason=reason)

    def peer(self) -> str:
        return "unix:"

    async def write(self, message: pb.ManagerMessage) -> None:
        """Receive a message. The worker is its own session's gRPC context."""
        kind = message.WhichOneof("message") if self.has_session else None
        if kind and message.state_mark:
            self.state_mark = message.state_mark
        if kind == "welcome":
            self.clone_id, self._is_welcomed = "", True
        elif kind == "probe" and self._is_welcomed:
            self._send(probe_reply=pb.ProbeReply(id=message.probe.id))
        elif kind == "probe":
            names = {key: f"{one.version.name}.{one.slot}" for key, one in self.processes.items() if one.is_running}
            wanted = (task for task in self.processes.values() if task.desired is TaskState.RUNNING)
            replicas = [f"{task.version.name}.{task.slot}" for task in wanted]
            self._probe_reply = inventory_reply(names, replicas, self._volume_report())
        elif kind == "refusal":
            self._obey(message.refusal)
        elif kind == "assignments":
            self._assign(message.assignments)
        elif kind == "endpoints":
            update = decoder().decode(message.endpoints.update)
            self.endpoints.apply(update)
            self.mesh.apply(update)
            self._send(endpoints_applied=pb.EndpointsApplied(revision=self.endpoints.revision))
        elif kind == "firewall":
            self.firewall = from_proto(message.firewall, FirewallSettings)
        elif kind == "edge":
            self.route_settings = from_proto(message.edge.settings, EdgeSpec)
            if message.edge.complete:
                self.routes.clear()
            for removed in message.edge.removed_routes:
                del self.routes[removed.host]
            for route in message.edge.routes:
                self.routes[route.spec.host] = route.service_id, from_proto(route.spec, RouteSpec)

    def _obey(self, refusal: pb.Refusal) -> None:
        self.clone_id = refusal.clone_id or self.clone_id
        for process in self.processes.values():
            if refusal.clone_id or process.id in refusal.stop_tasks:
                self._stop(process)

    def _assign(self, assignments: pb.Assignments) -> None:
        for message in assignments.service_versions:
            self._versions[message.id] = from_proto(message, ServiceVersion)
        listed = {task.id for task in assignments.tasks}
        for process in list(self.processes.values()):
            if process.id in assignments.removed_tasks or (assignments.complete and process.id not in listed):
                process.is_assigned = False
                self._stop(process)
                self._forget_if_withdrawn(process)
        for task in sorted(assignments.tasks, key=lambda task: -task.desired_state):  # a slot's old task stops first
            if task.id not in self.processes and not TaskState(task.state).is_stopped:
                version = self._versions[version_id(task.service_id, task.spec_version)]
                self.processes[task.id] = Process(task.id, self.name, task.slot, version, TaskStatus(TaskState.NEW))
                if task.state >= TaskState.STARTING:  # as a real worker, which never starts a task twice
                    self._report_lost(self.processes[task.id], "lost: no record of it")
            if process := self.processes.get(task.id):
                self._assignments[task.id] = task
                self._follow(process, task)

    def _follow(self, process: Process, task: pb.AssignedTask) -> None:
        """Bring a task as close to its desired state as is possible now."""
        process.is_confined = task.is_confined and (process.is_confined or process.status.state < TaskState.READY)
        if process.status.state < TaskState.READY and not TaskState(task.state).is_stopped:
            self._prepare(process, reports_image_volumes=task.reports_image_volumes)
        elif process.is_running and task.reports_image_volumes:
            self._name_image_volumes(process)
        process.desired, process.reason = TaskState(task.desired_state), task.desired_reason
        if process.desired > TaskState.RUNNING:
            self._stop(process)
        elif process.desired is TaskState.RUNNING and process.status.state is TaskState.READY:
            process.hostname = task.hostname or default_task_hostname(task.id)
            self._start(process, task.required_copies)

    def _forget_if_withdrawn(self, process: Process) -> None:
        if not process.is_assigned and process.status.state.is_stopped:
            del self.processes[process.id], self._assignments[process.id]

    def _prepare(self, process: Process, *, reports_image_volumes: bool) -> None:
        version = process.version = self._versions[process.version.id]
        if not self.has_runtime:
            self._reject_for_runtime(process)
            return
        if self.pull_time_s and process.prepared_at is None:
            process.prepared_at = self._clock.now() + self.pull_time_s
            self._set_status(process, state=TaskState.PREPARING)
        if process.prepared_at is not None and self._clock.now() < process.prepared_at:
            return
        if reports_image_volumes and (paths := unnamed_data_paths(version.task, declared_volumes(process.image))):
            self._set_status(process, state=TaskState.PREPARING, image_volumes=tuple(paths))
            return
        ports = tuple(HostPort(target=port.target, port=next(self._ports)) for port in version.ports)
        self._set_status(process, state=TaskState.READY, host_ports=ports, image_volumes=())

    def _name_image_volumes(self, process: Process) -> None:
        """Report the paths that a task has started without, and give it their volumes once its version mounts them."""
        if not unnamed_data_paths(process.version.task, declared_volumes(process.image)):
            return
        before, process.version = set(process.volumes), self._versions[process.version.id]
        for name in sorted(set(process.volumes) - before):
            self.ensure_volume(name, used_at=self._clock.now(), used_by=slot_key(process.version.name, process.slot))
        paths = unnamed_data_paths(process.version.task, declared_volumes(process.image))
        self._set_status(process, image_volumes=tuple(paths))

    def _start(self, process: Process, required: Mapping[str, pb.VolumeCopy]) -> None:
        if not self.has_runtime:
            self._reject_for_runtime(process)
            return
        for name, copy in required.items():
            if name.startswith("/"):
                continue  # the simulated directories are on file systems that are always mounted
            if name not in self.volumes or not self.volumes[name].continues(from_proto(copy, VolumeCopy)):
                self._reject(process, f"this node no longer has the data of volume {name}", Reason.DATA_MISSING)
                return
        use = {"used_at": self._clock.now(), "used_by": slot_key(process.version.name, process.slot)}
        for name, mount in zip(process.volumes, process.version.task.container.mounts, strict=True):
            if mount.type is MountType.BIND:
                if not mount.read_only:
                    self.writers[mount.source, f"{process.version.name}.{process.slot}"] = process.id
                self.report_volumes()
            else:
                self.ensure_volume(name, **({} if mount.read_only else use))
        self._set_status(process, state=self.STARTED_STATE)
        self._observer.started(process)

    def _report_lost(self, process: Process, error: str) -> None:
        self._set_status(process, state=TaskState.FAILED, ready=False, error=error, reason=Reason.TASK_LOST.value)

    def _reject_for_runtime(self, process: Process) -> None:
        self.break_runtime(is_noticed=not self.has_noticed_fault)
        self._reject(process, explain_faults(self._description.program_faults), Reason.PROGRAM_FAULT)

    def _reject(self, process: Process, message: str, reason: Reason) -> None:
        status = {"error": message, "not_ready_reason": message, "reason": reason.value}
        self._set_status(process, state=TaskState.REJECTED, **status)

    def _stop(self, process: Process) -> None:
        if process.is_running and not self._can_stop:
            return
        if process.status.ready:
            self._observer.stopping(process)
        if process.is_running and "-slowstop" in process.image:
            process.stops_at = process.stops_at or self._clock.now() + SLOW_STOP_S
            self._set_status(process, ready=False)
        elif not process.status.state.is_stopped:
            self._set_status(process, state=TaskState.SHUTDOWN, ready=False)

    def claim_primary(self, process: Process, revision: int) -> None:
        """Report the result of a task's primary check: a store revision for yes, and 0 for no."""
        self._set_status(process, primary_claim=revision)

    def _set_status(self, process: Process, **fields) -> None:
        at = self._clock.now() if "state" in fields else process.status.at
        process.status = replace(process.status, at=at, **fields)
        self._send(status=pb.StatusBatch(sequence=next(self._sequence), reports=[_report(process)]))

    def _send(self, **message) -> None:
        if self._outbox is not None:
            self._outbox.put_nowait(pb.WorkerMessage(**message))


def _report(process: Process) -> pb.TaskReport:
    return pb.TaskReport(task_id=process.id, status=to_proto(process.status))
