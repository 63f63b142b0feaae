"""The leader's answer to a hello while a node has seen newer state than the managers have.

No node is welcomed then. Each behaves as it does without managers: it keeps its tasks, networks and routes, and
restarts crashed tasks in place. Unless its release is outdated, it stays connected after the refusal, so that an admin
can read its logs and enter its tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, precondition
from swarmpy.manager.dispatcher.handshake import Handshake
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.policy.halt import (
    halted_error,
    is_halted,
    lost_mark,
    must_stop_first,
    newer_mark,
    unaccepted_states,
)
from swarmpy.manager.policy.overlap import must_not_overlap
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NEWER_STATES, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.newer_copies import left_behind_claims, moved_directories, outdated_claims, unknown_writes
from swarmpy.manager.volumes.reports import report_from_proto
from swarmpy.manager.volumes.users import claim_users
from swarmpy.model.cluster.node import Capability
from swarmpy.model.cluster.state_history import NewerState, StateMark
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.storage.volume_copy import MAX_DIRECTORY_WRITERS, DirectoryWriter, VolumeReport
from swarmpy.model.workload.task import Task, sanitize_text
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto
from swarmpy.util.clock import Clock

CHECK_INTERVAL_S: Final = 1.0
MAX_DIFFERENCES: Final = 1000
"""How many tasks, and how many volumes, are stored for one node."""
_MAX_NAME_LENGTH: Final = 255
_log: Final = structlog.get_logger()


class HaltGuard:
    """Halts the swarm for a node that proves newer state, and refuses every session until the halt has ended.

    Args:
        expect_reconnect: keeps a node, given its id, from being marked down before its next attempt.
    """

    def __init__(self, store: Store, clock: Clock, expect_reconnect: Callable[[str], None]) -> None:
        self._store, self._clock, self._expect_reconnect = store, clock, expect_reconnect

    async def admit(self, handshake: Handshake) -> pb.Refusal | None:
        """Return None unless the swarm is halted, or this hello halts it. Otherwise return the refusal to send.

        Raises:
            SwarmError: UNAVAILABLE with the reason STATE_OUTDATED, the node has been refused and must connect again.
        """
        node_id, hello = handshake.node_id, handshake.hello
        may_stay = hello.answers_probes and not hello.clone_id and not hello.has_newer_root
        if newer_mark(self._store.view(), node_id, hello.state_mark) is not None:
            inventory = await handshake.probe(pb.Probe(wants_inventory=True))
            may_stay &= inventory.HasField("volumes") or Capability.CONTAINER not in hello.description.capabilities
            # A deposed leader lacks newer state too, but its write fails.
            await self._store.update(partial(_record, handshake, inventory, self._clock.now()))
        elif not is_halted(self._store.view()):
            if hello.has_newer_root:
                raise precondition("the node trusts a newer root CA, so it must join again", Reason.STATE_OUTDATED)
            await self._report_left_data(handshake)
            return None
        if not hello.clone_id:
            self._expect_reconnect(node_id)
            await self._store.update(partial(_mark_waiting, node_id))
        stop_tasks = [] if hello.clone_id else await self._store.update(partial(_tasks_to_stop, handshake))
        view, refusal = self._store.view(), pb.Refusal(stop_tasks=stop_tasks)
        if not may_stay or view.get(NODES, node_id) is None or not _is_current(view, node_id, refusal):
            await handshake.refuse(refusal, halted_error(Code.UNAVAILABLE))
        return refusal

    async def end_when_outdated(self, session: WorkerSession, refusal: pb.Refusal) -> None:
        """End a refused node's session once the node would get another response."""
        revision = 0
        while (view := self._store.view()).revision == revision or _is_current(view, session.node_id, refusal):
            revision = view.revision
            await self._clock.sleep(CHECK_INTERVAL_S)
        session.end(halted_error(Code.UNAVAILABLE))

    async def _report_left_data(self, handshake: Handshake) -> None:
        """Compare the data of a node that has seen state which an admin has given up. It may have been off then."""
        view, hello = self._store.view(), handshake.hello
        mark = lost_mark(view, handshake.node_id, hello.state_mark)
        if mark is None or hello.clone_id:
            return
        inventory = await handshake.probe(pb.Probe(wants_inventory=True))
        view, now = self._store.view(), self._clock.now()
        state, report = _describe(view, handshake, mark, inventory, now), report_from_proto(inventory.volumes)
        claims = list(left_behind_claims(view, state, report or VolumeReport(), now))
        await self._store.update_each(claims, transitions.leave_behind)


def _is_current(view: StoreView, node_id: str, refusal: pb.Refusal) -> bool:
    """Return whether the halt still waits for an admin, and a refusal has all tasks that its node must stop."""
    has_newer_state = view.get(NEWER_STATES, node_id) is not None
    is_complete = has_newer_state or set(_superseded_tasks(view, node_id)).issubset(refusal.stop_tasks)
    return is_complete and bool(unaccepted_states(view))


def _tasks_to_stop(handshake: Handshake, tx: Transaction) -> list[str]:
    """Return the ids of the tasks that a node must stop. After an acceptance, record when they have stopped."""
    node_id = handshake.node_id
    if (state := tx.get(NEWER_STATES, node_id)) is None:
        return _superseded_tasks(tx, node_id)
    if not must_stop_first(tx, state):
        return []
    live = {report.task_id for report in handshake.hello.reports if report.status.state <= TaskState.RUNNING}
    if not (unexpected := live - _expected_tasks(tx, node_id)):
        tx.update(NEWER_STATES, replace(state, tasks=()))
    return sorted(unexpected)


def _expected_tasks(view: StoreView, node_id: str) -> set[str]:
    return {task.id for task in view.find(TASKS, "node_id", node_id) if task.is_wanted}


def _superseded_tasks(view: StoreView, node_id: str) -> list[str]:
    """Return the ids of a node's tasks that use outdated data, or must not run beside a newer task elsewhere."""
    outdated = (claim for claim, _ in outdated_claims(view) if claim.node_id == node_id)
    found = {user.task.id for claim in outdated for user in claim_users(view, claim)}
    newer = {name for state in view.all(NEWER_STATES) for name in state.tasks}
    tasks = (task for task in view.find(TASKS, "node_id", node_id) if not task.state.is_stopped)
    return sorted(task.id for task in tasks if task.id in found or _is_second_copy(view, task, newer))


def _is_second_copy(view: StoreView, task: Task, newer: set[str]) -> bool:
    service = view.get(SERVICES, task.service_id)
    if service is None or not must_not_overlap(service, view.get(SERVICE_VERSIONS, task.service_version_id), task):
        return False
    if service.at_most_one:
        return any(name.rpartition(".")[0] == service.name for name in newer)
    return f"{service.name}.{task.slot_id}" in newer


def _describe(
    view: StoreView, handshake: Handshake, mark: StateMark, inventory: pb.ProbeReply, now: float
) -> NewerState:
    """Return what a node has that the managers do not expect."""
    node_id = handshake.node_id
    node, report = view.get(NODES, node_id), report_from_proto(inventory.volumes) or VolumeReport()
    expected = _expected_tasks(view, node_id)
    tasks = sorted({_checked(name) for task_id, name in inventory.tasks.items() if task_id not in expected})
    volumes = islice(unknown_writes(view, node_id, report).items(), MAX_DIFFERENCES)
    writers = tuple(from_proto(writer, DirectoryWriter) for writer in inventory.writers[:MAX_DIRECTORY_WRITERS])
    directories = moved_directories(view, node_id, replace(report, writers=writers), inventory.replicas)
    return NewerState(
        id=node_id,
        name=_checked(handshake.hello.description.hostname) if node is None else node.name,
        mark=mark,
        since=now,
        tasks=tuple(tasks[:MAX_DIFFERENCES]),
        volumes={_checked(key): slot for key, slot in volumes},
        directories=dict(islice(directories.items(), MAX_DIFFERENCES)),
        has_newer_root=handshake.hello.has_newer_root,
    )


def _record(handshake: Handshake, inventory: pb.ProbeReply, now: float, tx: Transaction) -> None:
    node_id = handshake.node_id
    if (mark := newer_mark(tx, node_id, handshake.hello.state_mark)) is None:
        return  # an admin has accepted the older state during the probe
    state = _describe(tx, handshake, mark, inventory, now)
    if (before := tx.get(NEWER_STATES, node_id)) is None:
        _log.error("newer_state_reported", node=node_id, revision=mark.revision, consequence="the swarm is halted")
        tx.create(NEWER_STATES, state)
        return
    # A worker that has just started may not have listed its volumes yet.
    state = replace(state, volumes=state.volumes or before.volumes, directories=state.directories or before.directories)
    state = replace(state, since=before.since, version=before.version)
    if state != before:
        tx.update(NEWER_STATES, state)


def _mark_waiting(node_id: str, tx: Transaction) -> None:
    """Store a node as unconfirmed, as a restore does. Its next session then gets all endpoints again."""
    if (node := tx.get(NODES, node_id)) is not None and is_halted(tx) and not node.is_unconfirmed:
        message = "it keeps its tasks while the swarm is halted: see `swarmpy alert issues`"
        tx.update(NODES, replace(node, state=NodeState.UNKNOWN, message=message, absence=None, boot_id=""))


def _checked(name: str) -> str:
    return sanitize_text(name[:_MAX_NAME_LENGTH])
