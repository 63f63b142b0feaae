"""Complete CLI sessions, compared with the golden files in tests/testdata/cli."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import AbsenceCause, NodeAbsence, UnservedPort
from swarmpy.model.states import Defaults, NodeState, TaskState
from swarmpy.model.workload.service import Service
from tests.support.control import (
    NOW,
    FakeCluster,
    by_hand,
    by_name,
    complete,
    fake_id,
    judge,
    pause,
    roll_back,
    run_all,
    run_tasks,
)
from tests.support.golden import CommandResult, run_golden
from tests.unit.swarmpy.cli.conftest import Shell

SESSIONS: Final = Path(__file__).parents[3] / "testdata" / "cli"


class Director:
    """Executes the `%` directives of a scenario."""

    def __init__(self, cluster: FakeCluster, shell: Shell) -> None:
        self._cluster = cluster
        self._shell = shell

    def __call__(self, line: str) -> None:
        verb, _, rest = line.partition(" ")
        getattr(self, f"do_{verb.replace('-', '_')}")(rest)

    def do_env(self, pair: str) -> None:
        """env NAME=VALUE"""
        name, _, value = pair.partition("=")
        self._shell.environ[name] = value

    def do_called(self, name: str) -> None:
        """called NAME: how the command line was called, in place of `swarmpy`."""
        self._shell.called = name

    def do_stdin(self, text: str) -> None:
        self._shell.stdin = text.replace("\\n", "\n")

    def do_defaults(self, name: str) -> None:
        """defaults docker|safe: the swarm's defaults."""
        self._cluster.use_defaults(Defaults[name.upper()])

    def do_mesh_warning(self, message: str) -> None:
        """mesh-warning [MESSAGE]: the manager's warning about the next conversion."""
        self._cluster.mesh_warnings = (message,) if message else ()

    def do_mesh_problem(self, message: str) -> None:
        """mesh-problem [MESSAGE]: what keeps the next conversion from starting."""
        self._cluster.mesh_problems = (message,) if message else ()

    def do_moved(self, text: str) -> None:
        """moved IMAGE CHARACTER: the registry has a digest of 64 such characters under that name now."""
        image, character = text.split()
        self._cluster.digests[image] = f"sha256:{character * 64}"

    def do_away(self, image: str) -> None:
        """away IMAGE: its registry does not answer."""
        self._cluster.unresolved.add(image)

    def do_docker_config(self, text: str) -> None:
        """docker-config TEXT: what the user's config.json has."""
        folder = self._shell.state_dir / "docker"
        folder.mkdir(exist_ok=True)
        (folder / "config.json").write_text(text)
        self._shell.environ["DOCKER_CONFIG"] = str(folder)

    def do_answers(self, text: str) -> None:
        """answers NAME ADDRESS...: what the name server of each task says."""
        name, *addresses = text.split()
        self._cluster.names[name] = addresses

    def do_given(self, sentence: str) -> None:
        """given WHO: whom the last create or update was told to pull as."""
        requests = [r for method, r in self._cluster.calls if method in ("CreateService", "UpdateService")]
        auth = requests[-1].auth
        assert f"{auth.username}@{auth.registry} {auth.password}".strip("@ ") == sentence

    def do_node(self, name: str) -> None:
        """node NAME: a worker that is down."""
        self._cluster.add_node(name, state=NodeState.DOWN)

    def do_absent(self, cause: str) -> None:
        """absent CAUSE: the first node, which has the tasks, is down."""
        first, absence = next(iter(self._cluster.nodes.values())), NodeAbsence(NOW, AbsenceCause(cause))
        self._cluster.put(msgspec.structs.replace(first, state=NodeState.DOWN, absence=absence))

    def do_worker(self, name: str) -> None:
        """worker NAME: one that takes tasks."""
        self._cluster.add_node(name)

    def do_manager(self, text: str) -> None:
        """manager NAME MATCH LAST_CONTACT_S: one that follows, unless it was silent for more than two seconds."""
        name, match, last_contact_s = text.split()
        lag, silent_s = self._cluster.consensus.last_index - int(match), float(last_contact_s)
        active = silent_s <= 2
        self._cluster.add_manager(
            name,
            state="replicate" if active else "probe",
            active=active,
            match=int(match),
            lag=lag,
            last_contact_s=silent_s,
        )

    def do_learner(self, name: str) -> None:
        """learner NAME: a manager that has just joined."""
        self._cluster.add_manager(name, voter=False, state="snapshot", lag=42, last_contact_s=0.2)

    def do_no_quorum(self, problem: str) -> None:
        """no-quorum PROBLEM: this manager has heard nothing of a leader since."""
        consensus = self._cluster.consensus
        consensus.role, consensus.leader_id, consensus.leader_addr = "pre-candidate", 0, ""
        consensus.problem = problem
        for member in consensus.members:
            member.leader = member.active = False
            member.state, member.match, member.lag = "", 0, 0
            member.ClearField("last_contact_s")

    def do_stale_reads(self, methods: str) -> None:
        """stale-reads METHODS: what was read so far without asking the other managers."""
        assert self._cluster.stale_reads == methods.split()

    def do_worker_only(self, _: str) -> None:
        self._cluster.info.role = types_pb2.NODE_ROLE_WORKER

    def do_locked(self, _: str) -> None:
        self._cluster.info.state = "locked"

    def do_no_swarm(self, _: str) -> None:
        for name in ("node_id", "cluster_id", "managers"):
            self._cluster.info.ClearField(name)
        self._cluster.info.role = types_pb2.NODE_ROLE_WORKER
        self._cluster.info.state = "inactive"

    def do_touch(self, name: str) -> None:
        """touch SERVICE: somebody else writes it between the read and the write of the next update."""
        self._cluster.touched.add(name)

    def do_fail(self, text: str) -> None:
        """fail CODE SENTENCE: what the next call is answered."""
        code, _, sentence = text.partition(" ")
        self._cluster.failures = [SwarmError(Code(code), sentence)]

    def do_pending(self, reason: str) -> None:
        """pending REASON: tasks of later services wait."""

        def wait(cluster: FakeCluster, service: Service) -> None:
            for slot in range(1, service.spec.mode.replicas + 1):
                cluster.run_task(
                    service,
                    slot,
                    state=TaskState.PENDING,
                    node_id="",
                    ready=False,
                    pending_reason=reason,
                    host_ports=(),
                )

        self._cluster.settle = wait

    def do_ending(self, error: str) -> None:
        """ending [ERROR]: tasks of later services end by themselves, and are not started again."""
        ended: dict[str, Any] = {"desired_state": TaskState.SHUTDOWN, "ready": False, "host_ports": ()}
        state = TaskState.FAILED if error else TaskState.COMPLETE

        def end(cluster: FakeCluster, service: Service) -> None:
            cluster.run_task(service, 1, state=state, error=error, **ended)
            judge(cluster, service)

        self._cluster.settle = end

    def do_taken(self, port: str) -> None:
        """taken PORT: the first node cannot serve it."""
        first = next(iter(self._cluster.nodes.values()))
        reason = f"port {port} on 127.0.0.1 is used by another program (tcp)"
        self._cluster.put(msgspec.structs.replace(first, unserved_ports=(UnservedPort(port=int(port), reason=reason),)))

    def do_settle(self, _: str) -> None:
        self._cluster.settle = run_all

    def do_pausing(self, message: str) -> None:
        """pausing MESSAGE: the next update pauses."""
        self._cluster.settle = partial(pause, message=message)

    def do_monitored(self, _: str) -> None:
        """monitored: tasks of later services run at once, but the verdict comes only while the command waits."""

        def monitor(cluster: FakeCluster, service: Service) -> None:
            run_tasks(cluster, service)
            cluster.on_watch[service.id] = complete

        self._cluster.settle = monitor

    def do_failing(self, text: str) -> None:
        """failing SERVICE LINE: its new tasks print the line and exit, and its updates are rolled back."""
        name, _, line = text.partition(" ")

        def fail(cluster: FakeCluster, service: Service) -> None:
            task = cluster.run_task(service, 1)
            cluster.output.append(pb.LogLine(task_id=task.id, data=line.encode()))
            cluster.stop_task(task, "", state=TaskState.FAILED, error="exited with code 1")
            roll_back(cluster, service, "task 1 exited with code 1")

        self._cluster.settle = by_name(**{name: fail})

    def do_stuck(self, name: str) -> None:
        """stuck SERVICE: its changes make no progress until `unstuck`."""
        self._cluster.settle = by_name(**{name: by_hand})

    def do_unstuck(self, name: str) -> None:
        """unstuck SERVICE: its tasks run, and its version is good."""
        self._cluster.settle = run_all
        with self._cluster.at_once():
            run_all(self._cluster, self._cluster.find(self._cluster.services, name, "service"))

    def do_crash(self, text: str) -> None:
        """crash SERVICE ERROR: its first task fails, and another takes its place."""
        name, _, error = text.partition(" ")
        service = self._cluster.find(self._cluster.services, name, "service")
        task = next(t for t in self._cluster.tasks.values() if t.service_id == service.id and t.is_wanted)
        self._cluster.stop_task(task, "", state=TaskState.FAILED, error=error, exit_code=1)
        self._cluster.run_task(service, task.slot)

    def do_output(self, text: str) -> None:
        """output SLOT TEXT: a line of the task in that slot."""
        slot, _, line = text.partition(" ")
        task = next(t for t in self._cluster.tasks.values() if t.slot == int(slot) and t.is_wanted)
        self._cluster.output.append(pb.LogLine(task_id=task.id, node_id=fake_id("node", 1), at=NOW, data=line.encode()))


@pytest.mark.parametrize("path", sorted(SESSIONS.glob("*.txt")), ids=lambda path: path.stem)
def test_session_matches_golden_file(
    path: Path, cluster: FakeCluster, manager: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(SESSIONS)

    def said(line: str) -> CommandResult:
        outcome = manager(line)
        return replace(outcome, out=outcome.out.replace(str(manager.state_dir), "/STATE"))

    run_golden(path, said, Director(cluster, manager))
