"""The checks before nodes are queued for a reboot, and the warnings about what it will interrupt. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.membership.restarts import manager_problem, summarize
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.reboots import plan
from swarmpy.manager.reboots.drain_impact import describe_interruption
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.data_moves import bounded
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep


def check(view: StoreView, nodes: Sequence[Node], *, force: bool) -> None:
    """Raise FAILED_PRECONDITION unless all these nodes can be queued."""
    for node in nodes[:1]:  # one node is enough: a cluster operation that blocks one reboot blocks every reboot
        Operations(view).admit(holds.of_reboot(view, node, NodeReboot(since=math.inf)))
    new = [node for node in nodes if _starts_over(node)]
    problems = [f"node {node.name} cannot be rebooted: {why}" for node in new if (why := _problem(view, node, force))]
    if new:
        managers = (node for node in view.find(NODES, "group", MANAGERS) if not node.is_away_for_reboot)
        problems += filter(None, map(manager_problem, managers))
    if problems:
        raise precondition(summarize(problems))


def queued(node: Node, revision: int, now_s: float, *, force: bool) -> NodeReboot:
    """Return a node's new `reboot` field when a reboot is requested. A reboot in progress just continues."""
    if node.reboot is not None and not _starts_over(node):
        return replace(node.reboot, is_forced=node.reboot.is_forced or force, is_canceled=False)
    return NodeReboot(boot_id=node.boot_id, revision=revision, since=now_s, is_forced=force)


def warnings(view: StoreView, nodes: Sequence[Node]) -> list[str]:
    """Return warnings about what rebooting these nodes will interrupt, given the current placement of tasks."""
    return bounded([*_manager_warnings(view, nodes), *interruptions(view, nodes, "reboots")])


def interruptions(view: StoreView, nodes: Sequence[Node], verb: str) -> list[str]:
    """Describe the services that are interrupted if these nodes are drained one at a time.

    Args:
        verb: what each node does once it is drained, such as "reboots".
    """
    found = (
        describe_interruption(view, node, service, tasks, verb)
        for node in sorted(nodes, key=lambda node: node.name)
        for service, tasks in plan.tasks_by_service(view, node)
    )
    return list(dict.fromkeys(filter(None, found)))


def _starts_over(node: Node) -> bool:
    reboot = node.reboot
    if reboot is None or reboot.step is RebootStep.FAILED:
        return True
    return reboot.is_canceled and reboot.step is RebootStep.RECOVERING


def _problem(view: StoreView, node: Node, force: bool) -> str:
    description = node.description
    if node.is_down or not node.boot_id:
        return "it is down"
    if description.is_outdated:
        return f"it runs release {description.engine_version}: upgrade it, or drain and reboot it by hand"
    if Capability.REBOOT in description.capabilities:
        return next(plan.conflicts(view, node, NodeReboot(is_forced=force)), "")
    return f"{plan.NOT_ALLOWED}: drain and reboot it by hand"


def _manager_warnings(view: StoreView, nodes: Sequence[Node]) -> Iterator[str]:
    if not any(node.manager is not None for node in nodes):
        return
    if (count := view.count(NODES, "group", MANAGERS)) < 3:
        yield (
            f"with {'one manager' if count == 1 else 'two managers'}, the swarm has no leader while a manager reboots: "
            "tasks on other nodes keep running, but commands fail and failed tasks are not replaced"
        )
    if get_cluster(view).spec.autolock:
        yield "each manager will be locked after its reboot, and the reboots wait for `swarmpy swarm unlock` on it"
