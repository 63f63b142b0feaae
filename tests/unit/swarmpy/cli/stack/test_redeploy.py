"""A repeated deploy converges to the Compose file, whatever state the previous one ended in."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.service import UpdateStatus

DEPLOY = "swarmpy stack deploy --resolve-image never -c - s"
PLAN = "swarmpy stack plan --resolve-image never -c - s"
FAST = "update_config: {monitor: 1ms}"


def deployed(manager, cluster, service):
    manager.stdin = f"services: {{a: {service}}}"
    manager(DEPLOY)
    (found,) = cluster.services.values()
    return found


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_a_paused_update_is_resumed(manager, cluster, state):
    service = deployed(manager, cluster, f"{{image: x, deploy: {{{FAST}}}}}")
    cluster.put(msgspec.structs.replace(service, update_status=UpdateStatus(state, service.updated_at)))
    planned = manager(PLAN)
    assert (planned.status, planned.out.splitlines()[0]) == (
        2,
        "~ service s_a: is retried because its update is paused",
    )
    assert manager(DEPLOY).status == 0
    assert cluster.services[service.id].updated_at > service.updated_at


def test_a_failed_job_runs_again_and_a_completed_one_does_not(manager, cluster):
    job = deployed(manager, cluster, "{image: x, command: 'false', deploy: {mode: replicated-job}}")
    again = manager(DEPLOY)
    assert (again.status, again.out.endswith(": run 1 failed\n"), cluster.services[job.id].iteration) == (1, True, 2)
    manager.stdin = manager.stdin.replace("false", "true")
    assert [manager(DEPLOY).status for _ in range(2)] == [0, 0]
    assert cluster.services[job.id].iteration == 3


@pytest.mark.parametrize(("state", "status"), [(TaskState.FAILED, 2), (TaskState.COMPLETE, 0)])
def test_slot_that_stopped_restarting_is_retried(manager, cluster, state, status):
    deployed(manager, cluster, f"{{image: x, deploy: {{{FAST}, restart_policy: {{condition: none}}}}}}")
    (task,) = cluster.tasks.values()
    cluster.stop_task(task, "", state=state)
    assert manager(PLAN).status == status
    assert manager(DEPLOY).status == 0


def test_services_can_swap_their_ports(manager, cluster):
    def deploy(first, second):
        manager.stdin = f"services: {{a: {{image: x, ports: ['{first}:1']}}, b: {{image: x, ports: ['{second}:2']}}}}"
        assert manager(f"{DEPLOY} -d").status == 0

    deploy(80, 90)
    with cluster.store.watch(SERVICES) as watch:
        deploy(90, 80)
        changes = [change for commit in watch.drain() for change in commit.changes_to(SERVICES)]
    specs = [change.after.spec for change in changes if change.after.spec != change.before.spec]
    written = [(spec.name, port.published) for spec in specs for port in spec.endpoint.ports]
    assert written == [("s_b", 0), ("s_a", 90), ("s_b", 80)]


def test_env_values_deployed_by_docker_cli_are_preserved(manager, cluster, tmp_path):
    (tmp_path / "e").write_text('PASSWORD="a$$b"\nNEW="x"\n')
    service = deployed(
        manager, cluster, f"""{{image: x, environment: [PIN=83, 'PASSWORD="a$$$$b"'], deploy: {{{FAST}}}}}"""
    )
    manager.stdin = f"services: {{a: {{image: x, environment: {{PIN: 0123}}, env_file: {tmp_path}/e}}}}"
    assert manager(f"{DEPLOY} -d").status == 0
    assert set(cluster.services[service.id].spec.task.container.env) == {"PIN=83", 'PASSWORD="a$$b"', "NEW=x"}
