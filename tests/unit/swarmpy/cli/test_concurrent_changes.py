"""Commands that change the swarm or a node while something else changes it too."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.cli.node import group as node_commands
from swarmpy.cli.swarm import group as swarm_commands
from swarmpy.errors import precondition
from swarmpy.model.cluster.node import ManagerStatus
from swarmpy.model.states import NodeRole
from swarmpy.reasons import Reason


def test_swarm_update_keeps_a_concurrent_change(manager, cluster, monkeypatch):
    apply_settings = swarm_commands._apply_settings

    def apply_during_another_update(spec, flags):
        if spec.snapshot_interval != 777:
            cluster.put(replace(cluster.cluster, spec=replace(spec, snapshot_interval=777)))
        return apply_settings(spec, flags)

    monkeypatch.setattr(swarm_commands, "_apply_settings", apply_during_another_update)
    assert manager("swarmpy swarm update --task-history-limit 9").status == 0
    assert (cluster.cluster.spec.snapshot_interval, cluster.cluster.spec.task_history_limit) == (777, 9)


@pytest.mark.parametrize(
    ("role", "joins", "error"),
    [
        (NodeRole.MANAGER, True, ""),
        (NodeRole.MANAGER, False, "new has not finished its promotion"),
        (NodeRole.WORKER, False, "promote another node first"),
    ],
)
def test_demoting_the_last_manager_waits_for_a_promotion(manager, cluster, monkeypatch, role, joins, error):
    new = cluster.add_node("new")
    new = cluster.put(replace(new, spec=replace(new.spec, role=role)))
    update_node = cluster.update_node

    def refuse_once(*_):
        cluster.update_node = update_node
        if joins:
            cluster.put(replace(new, manager=ManagerStatus(raft_id=2)))
        raise precondition("promote another node first", Reason.LAST_MANAGER)

    cluster.update_node = refuse_once
    monkeypatch.setattr(node_commands, "_PROMOTION_POLL_S", 0)
    monkeypatch.setattr(node_commands, "_PROMOTION_POLLS", 3)
    done = manager("swarmpy node demote self")
    assert (done.status, error in done.err, "demoted" in done.out) == (int(not joins), True, joins)
