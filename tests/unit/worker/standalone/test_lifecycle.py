"""Container record transitions on start, status update, exit and restart."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import pytest

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.model.spec.container import (
    ContainerConfig,
    ContainerStatus,
    PortBinding,
    RestartKind,
    RestartRule,
)
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.standalone import lifecycle, names
from swarmpy.worker.standalone.lifecycle import backoff_s, should_restart, should_start_with_node
from swarmpy.worker.standalone.record import ContainerRecord, ContainerRecordStore
from swarmpy.worker.standalone.view import container_status, resolve_container_ref

NO, FAILURE, ALWAYS, UNLESS = RestartKind.NO, RestartKind.ON_FAILURE, RestartKind.ALWAYS, RestartKind.UNLESS_STOPPED


def record(rule: RestartRule | None = None, **fields: object) -> ContainerRecord:
    task = TaskSpec(container=ContainerSpec(image="x"))
    config = ContainerConfig(task=task, restart=rule or RestartRule())
    made = ContainerRecord(id="c1", name="one", config=config, image_id="sha256:1")
    return msgspec.structs.replace(made, **fields)


def running(rule: RestartRule | None = None, at: float = 100.0, **fields: object) -> ContainerRecord:
    begun = lifecycle.with_next_run(record(rule, **fields), by_user=True)
    return lifecycle.apply_status(begun, TaskStatus(state=TaskState.RUNNING, pid=7, at=at), now=at)


def ended(before: ContainerRecord, code: int, at: float) -> ContainerRecord:
    return lifecycle.apply_status(before, TaskStatus(state=TaskState.FAILED, exit_code=code, at=at), now=at)


def test_run_lifecycle_from_start_to_exit() -> None:
    made = record()
    assert (made.is_live, container_status(made)) == (False, ContainerStatus.CREATED)
    begun = lifecycle.with_next_run(made, by_user=True)
    assert (begun.is_live, begun.is_running) == (True, False)
    runs = lifecycle.apply_status(begun, TaskStatus(state=TaskState.RUNNING, pid=7, at=100.0), now=100.0)
    assert (runs.is_running, runs.pid, runs.started_at, container_status(runs)) == (
        True,
        7,
        100.0,
        ContainerStatus.RUNNING,
    )
    over = ended(runs, 3, 105.0)
    assert (over.is_live, over.exit_code, over.pid, over.finished_at) == (False, 3, 0, 105.0)
    assert (over.wanted, over.next_run_at, container_status(over)) == (False, 0.0, ContainerStatus.EXITED)
    assert lifecycle.apply_status(over, TaskStatus(state=TaskState.FAILED, exit_code=9, at=106.0), now=106.0) is over


def test_repeated_status_changes_nothing() -> None:
    runs = running()
    assert lifecycle.apply_status(runs, TaskStatus(state=TaskState.RUNNING, pid=7, at=101.0), now=101.0) is runs


@pytest.mark.parametrize(
    ("reason", "code"),
    [
        (Reason.COMMAND_NOT_FOUND, 127),
        (Reason.INTERPRETER_NOT_FOUND, 127),
        (Reason.COMMAND_NOT_EXECUTABLE, 126),
        (Reason.EXEC_FORMAT, 126),
        (Reason.NONE, 128),
    ],
)
def test_exit_code_of_a_failed_start_follows_its_reason(reason: Reason, code: int) -> None:
    error = "cannot mount '/command not found'"
    begun = lifecycle.with_next_run(record(RestartRule(ALWAYS)), by_user=True)
    over = lifecycle.apply_status(
        begun, TaskStatus(state=TaskState.REJECTED, error=error, at=1.0, reason=reason), now=1.0
    )
    assert (over.exit_code, over.error, over.next_run_at) == (code, error, 0.0)  # who started it is told


def test_exec_start_failure_defaults_to_exit_code_126() -> None:
    assert lifecycle.start_error_exit_code(Reason.NONE, 126) == 126
    assert lifecycle.start_error_exit_code(Reason.COMMAND_NOT_FOUND, 126) == 127


def test_restart_backoff_grows_until_a_run_is_stable() -> None:
    now, waits, seen = 0.0, [], running(RestartRule(ALWAYS), at=0.0)
    for _ in range(5):
        seen = ended(seen, 1, now + 1.0)
        waits.append(seen.next_run_at - (now + 1.0))
        assert container_status(seen) is ContainerStatus.RESTARTING
        now = seen.next_run_at
        seen = lifecycle.with_next_run(seen, by_user=False)
        seen = lifecycle.apply_status(seen, TaskStatus(state=TaskState.RUNNING, pid=8, at=now), now=now)
    assert waits == [0.0, 1.0, 2.0, 4.0, 8.0]
    assert seen.restarts == 5
    lasted = ended(seen, 1, now + 10.0)
    assert lasted.next_run_at == now + 10.0
    assert [backoff_s(n) for n in (0, 5, 6, 100)] == [0.0, 16.0, 30.0, 30.0]


@pytest.mark.parametrize(
    ("rule", "exit_code", "by_hand", "in_a_row", "again", "back"),
    [
        (RestartRule(NO), 1, False, 0, False, False),
        (RestartRule(FAILURE), 0, False, 0, False, False),
        (RestartRule(FAILURE), 1, False, 99, True, True),
        (RestartRule(FAILURE, most=2), 1, False, 1, True, True),
        (RestartRule(FAILURE, most=2), 1, False, 2, False, False),
        (RestartRule(FAILURE), 1, True, 0, False, False),
        (RestartRule(ALWAYS), 0, False, 0, True, True),
        (RestartRule(ALWAYS), 0, True, 0, False, True),
        (RestartRule(UNLESS), 0, False, 0, True, True),
        (RestartRule(UNLESS), 0, True, 0, False, False),
    ],
)
def test_restart_policies(
    rule: RestartRule, exit_code: int, by_hand: bool, in_a_row: int, again: bool, back: bool
) -> None:
    assert should_restart(rule, exit_code=exit_code, by_hand=by_hand, in_a_row=in_a_row) is again
    assert should_start_with_node(rule, exit_code=exit_code, by_hand=by_hand, in_a_row=in_a_row) is back


def test_a_container_that_its_user_stopped_stays_stopped() -> None:
    stopped = msgspec.structs.replace(running(RestartRule(ALWAYS)), wanted=False, by_hand=True)
    assert ended(stopped, 137, 101.0).next_run_at == 0.0


@pytest.mark.parametrize(
    ("own_s", "asked_s", "grace_s"),
    [
        (10.0, None, 10.0),
        (-1.0, None, lifecycle.UNLIMITED_GRACE_S),
        (10.0, -1.0, lifecycle.UNLIMITED_GRACE_S),
        (-1.0, 0.0, 0.0),
    ],
)
def test_negative_grace_period_is_unlimited(own_s: float, asked_s: float | None, grace_s: float) -> None:
    task = TaskSpec(container=ContainerSpec(image="x", stop_grace_period_s=own_s))
    stopping = lifecycle.to_assignment(record(config=ContainerConfig(task=task)), stop=True, grace_s=asked_s)
    assert stopping.version.task.container.stop_grace_period_s == grace_s


def test_bindings_get_the_allocated_host_ports() -> None:
    bindings = (PortBinding(target=80), PortBinding(target=53, port=53, transport=Transport.UDP, address="10.0.0.1"))
    given = (HostPort(target=80, port=20001), HostPort(target=53, port=53, transport=Transport.UDP))
    assert [b.port for b in lifecycle.effective_bindings(bindings, given)] == [20001, 53]
    config = msgspec.structs.replace(record().config, ports=(PortBinding(target=80, port=8080),), publish_all=True)
    exposed = ((80, Transport.TCP), (443, Transport.TCP), (80, Transport.UDP))
    found = lifecycle.port_bindings(config, exposed)
    assert [(b.target, b.port, b.transport) for b in found] == [
        (80, 8080, Transport.TCP),
        (443, 0, Transport.TCP),
        (80, 0, Transport.UDP),
    ]


def test_generated_names_avoid_taken_ones() -> None:
    rng = random.Random(1)
    first = names.generate_name(rng, ())
    assert first == names.validate_name(first)
    everything = {f"{a}_{s}" for a in names.ADJECTIVES for s in names.SURNAMES}
    assert names.generate_name(rng, everything)[-1] == "1"
    assert names.validate_name("/web-1") == "web-1"
    for bad in ("", "a", "-web", "a b", "ä" * 3, "x" * 200):
        with pytest.raises(SwarmError, match="Invalid container name"):
            names.validate_name(bad)


def test_references_resolve_by_id_name_or_prefix() -> None:
    known = {"abc1": "web", "abd2": "abc", "xyz3": "db"}
    assert resolve_container_ref("abc1", known) == "abc1"
    assert resolve_container_ref("/web", known) == "abc1"
    assert resolve_container_ref("abc", known) == "abd2"  # a name comes before the beginning of an id
    assert resolve_container_ref("xy", known) == "xyz3"
    whole = "4zjrcd5bzjyb1m4vhi0slw5nd"
    assert resolve_container_ref(default_task_hostname(whole), {**known, whole: "shop"}) == whole  # as its prompt says
    with pytest.raises(SwarmError, match="matches 2 containers"):
        resolve_container_ref("ab", known)
    for absent in ("", "no"):
        with pytest.raises(SwarmError, match="No such container") as caught:
            resolve_container_ref(absent, known)
        assert caught.value.code is Code.NOT_FOUND


def test_records_persist_and_a_corrupt_one_is_kept(tmp_path: Path) -> None:
    records = ContainerRecordStore(tmp_path / "containers")
    kept = running(RestartRule(FAILURE, most=3), bindings=(PortBinding(target=80),))
    records.save(kept)
    records.save(msgspec.structs.replace(kept, id="c2", name="two"))
    (tmp_path / "containers" / "c3.msgpack").write_bytes(b"\xff\x00")
    for _ in range(2):
        again = ContainerRecordStore(tmp_path / "containers")
        assert again.load() == [kept, msgspec.structs.replace(kept, id="c2", name="two")]
        assert [again.exists(one) for one in ("c1", "c3", "c4")] == [True, True, False]
    records.remove("c2")
    records.remove("c2")
    assert [one.id for one in records.load()] == ["c1"]
