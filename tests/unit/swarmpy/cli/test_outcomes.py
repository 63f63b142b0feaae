"""A command returns 0 only when what it reports has happened, and says so if it changed nothing."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.deploy.rollout import group
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Move, UpdateStatus
from tests.support.control import run_all

CREATE = "swarmpy service create -d --process --update-monitor 1ms"


@pytest.mark.parametrize(
    ("command", "note"),
    [
        ("update -d --env-rm NOPE web", "Service web is unchanged: it already has these settings.\n"),
        ("update -d --env-add A=1 web", ""),
        ("scale -d web=0", "Service web is unchanged: it already has these settings.\n"),
        ("scale -d web=1", ""),
    ],
)
def test_a_command_that_changed_nothing_says_so(manager, command, note):
    manager(f"{CREATE} --name web --replicas 0 serve")
    done = manager(f"swarmpy service {command}")
    assert (done.status, done.err) == (0, note)


@pytest.mark.parametrize(("change", "status"), [({"container": {"env": ("A=3",)}}, 1), ({"force_update": 1}, 0)])
def test_an_update_fails_if_another_replaces_it_but_not_if_it_is_restarted(manager, cluster, change, status):
    def supersede(cluster, service):
        cluster.settle, task = run_all, service.spec.task
        container = replace(task.container, **change.get("container", {}))
        task = replace(task, container=container, force_update=change.get("force_update", 0))
        cluster.update(service, replace(service.spec, task=task))

    manager(f"{CREATE} --name web serve")
    cluster.settle = supersede
    done = manager("swarmpy service update -q --env-add A=2 web")
    assert (done.status, "replaced version 2 with version 3" in done.err) == (status, bool(status))


def test_scale_reports_a_failure_while_another_service_is_not_ready(manager, cluster, monkeypatch):
    def remove_b(cluster, service):
        if service.name == "b":
            cluster.remove("b")

    monkeypatch.setattr(group, "FAILURE_GRACE_S", 0.0)
    for name in "ab":
        manager(f"{CREATE} --name {name} serve")
    cluster.settle = remove_b
    done = manager("swarmpy service scale a=2 b=2")
    assert (done.status, "Still in progress: a" in done.err) == (1, True)


def test_a_rebalance_that_ends_without_its_move_fails(manager, cluster):
    def give_up(service):
        (task,) = cluster.tasks.values()
        begun = cluster.put(replace(service, moves=(Move(task.id, task.slot, task.node_id),)))
        cluster.put(replace(service, update_status=UpdateStatus(UpdateState.COMPLETED, service.updated_at)))
        return begun

    manager(f"{CREATE} --name web serve")
    cluster.rebalance = give_up
    done = manager("swarmpy service rebalance -q web")
    assert (done.status, "web.1 did not move" in done.err) == (1, True)


def test_a_rotation_fails_if_a_service_keeps_the_old_data(manager, cluster):
    manager.stdin = "one"
    manager("swarmpy secret create key -")
    manager(f"{CREATE} --name web --secret key serve")
    cluster.settle = lambda cluster, service: cluster.put(replace(service, spec=service.previous_spec))
    manager.stdin = "two"
    done = manager("swarmpy secret rotate -d key -")
    assert (done.status, "secret key is at version 2, but an earlier one is still used by web" in done.err) == (1, True)
