"""Injected bugs that the model must find. Most are bugs that a release has had.

The product has no hooks for them. Patching a removed or renamed function fails, so they cannot go stale unnoticed.
"""

from __future__ import annotations

import dataclasses
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.manager.api import rollbacks
from swarmpy.manager.backups import plan as backup_plan
from swarmpy.manager.deploys import applying, undoing
from swarmpy.manager.deploys import loop as deploy_loop
from swarmpy.manager.dispatcher import assignments, dispatcher
from swarmpy.manager.dispatcher.clones import CloneGuard
from swarmpy.manager.operations import arbiter, holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.orchestrator import judge, outlook, service_context
from swarmpy.manager.orchestrator.node_facts import NodeFacts
from swarmpy.manager.orchestrator.proof import VersionProof
from swarmpy.manager.reboots import plan as reboot_plan
from swarmpy.manager.reboots.plan import NodeRebootPlanner
from swarmpy.manager.scheduler import loop as scheduler_loop
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.manager.volumes import groups, recorder, transitions
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity
from swarmpy.manager.volumes.transfers import plan as transfer_plan
from swarmpy.manager.volumes.transfers import requests as transfer_requests
from swarmpy.manager.volumes.transfers.sources import MoveSource
from swarmpy.model.cluster.state_history import StateHistory
from swarmpy.model.reports.operation import OperationKind
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.storage import mount_records
from swarmpy.model.workload import absence, run_once
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.reasons import Reason
from swarmpy.worker.task import health_monitor
from tests.sim.production.worker import Worker
from tests.sim.raft.planted import Patch, always

_TRANSFERS = (OperationKind.MOVE, OperationKind.IMPORT, OperationKind.RESTORE)


class Bug(NamedTuple):
    """Attributes:
    needed: the operations without which a seed is not worth trying.
    symptom: a regular expression for the violation that it causes.
    seed: an early one that finds it. A change of the model or the product may move that to a later one.
    """

    patches: tuple[Patch, ...]
    needed: set[str]
    symptom: str
    seed: int


def _ignoring_transfers(*kinds: OperationKind) -> Patch:
    def wrap(conflicts):
        return {
            (one, other): cell
            for (one, other), cell in conflicts.items()
            if one not in kinds or other not in _TRANSFERS
        }

    return Patch(arbiter, "CONFLICTS", wrap)


async def _admit_every_machine(guard, handshake) -> None:
    """Stand in for the guard against clones."""


def _refusing_turns(original):
    def node_problems(view, transfer, node):
        yield from original(view, transfer, node)
        if transfer.created_at and node.mesh is not None and node.mesh.turn is not None:
            yield f"node {node.name} is switching to the mesh"

    return node_problems


def _never_a_repair(original):
    def blocker(hold, holds):
        is_repair = hold.stage is arbiter.Stage.REPAIR
        return original(dataclasses.replace(hold, stage=arbiter.Stage.QUEUED) if is_repair else hold, holds)

    return blocker


def _blaming_the_reboot(original):
    def affinity_of(view, task, *, ignores_reboots=False):
        return VolumeNodeAffinity() if ignores_reboots else original(view, task)

    return affinity_of


def _pausing_any_member(original):
    def must_wait(view, operations, job, now):
        statuses = filter(None, (view.get(BACKUPS, one) for one in job.ids))
        return any(operations.turn_wait(holds.of_backup(view, one, job.work)) for one in statuses)

    return must_wait


def _exempting_restores(original):
    def awaited_members(self, activity, now):
        return None if activity.hold.kind is OperationKind.RESTORE else original(self, activity, now)

    return awaited_members


def _waiting_for_any_backup(conflicts):
    return {kinds: dataclasses.replace(cell, only_older=False) for kinds, cell in conflicts.items()}


def _ignoring_drains(original):
    def abort_reason(view, transfer):
        reason = original(view, transfer)
        return "" if reason.endswith("was drained or paused") else reason

    return abort_reason


def _ignoring_mismatches(original):
    async def copy_and_check(*arguments, **options):
        return replace(await original(*arguments, **options), mismatches=0)

    return copy_and_check


def _voiding_missing_claims(original):
    def with_reports(view, claim, reports):
        checked = original(view, claim, reports)
        return replace(checked, is_missing=False, is_void=True, copy=None) if checked.is_missing else checked

    return with_reports


def _restarting_jobs_too(original):
    def local_restart_policy(service, task):
        return original(replace(service, spec=replace(service.spec, mode=ServiceMode())), task)

    return local_restart_policy


def _storing_nothing(original):
    async def store_silences(*arguments) -> None:
        """The next leader learns nothing."""

    return store_silences


def _judging_any_listener(original):
    def judge_symptom(context, task):
        if problem := context.proof.loopback_problem(task):
            return judge.Finding(VerdictState.BAD, Reason.LISTENS_ELSEWHERE, problem, task)
        return original(context, task)

    return judge_symptom


def _with_policy(**facts) -> Patch:
    """Return a patch that makes the nodes decide by a health policy with these facts."""

    def wrap(original):
        return lambda policy, **options: original(policy and replace(policy, **facts), **options)

    return Patch(health_monitor, "decide_unhealthy", wrap)


def _never_doubling(original):
    return lambda policy, _missed_deadlines, allowed_s: original(policy, 0, allowed_s)


BUGS = {
    "an unhealthy task stops before its successor is healthy": Bug(
        (_with_policy(may_overlap=False),),
        needed={"hang_tasks"},
        symptom="rule 71: .* was stopped without a healthy successor",
        seed=70_000,
    ),
    "a task without its check's program replaces one that serves": Bug(
        (Patch(Task, "lacks_check_program", always(False)),),
        needed={"deploy_beside_old_version"},
        symptom="rule 76: ",
        seed=70_800,
    ),
    "all unhealthy replicas try successors at once": Bug(
        (Patch(service_context, "find_trial_slot", always(None)),),
        needed={"lose_dependency"},
        symptom="rule 71: .* are tried at once",
        seed=70_005,
    ),
    "a check kills the only replica of a database": Bug(
        (_with_policy(is_only_database=False),),
        needed={"lose_dependency"},
        symptom="rule 72: db.* was stopped",
        seed=70_002,
    ),
    "a slow recovery gets no more time at its next start": Bug(
        (Patch(health_monitor, "recovery_time_s", _never_doubling),),
        needed={"recover_slowly"},
        symptom="rule 73: .* had",
        seed=70_000,
    ),
    "a restart for a failed check uses up attempts": Bug(
        (Patch(Task, "is_healing", always(False)),),
        needed={"lose_dependency"},
        symptom="rule 74: .* did not return|rule 71: web.* was stopped",
        seed=70_003,
    ),
    "a reboot waits for a replica on a drained node": Bug(
        (
            Patch(NodeRebootPlanner, "_is_stranded", always(False)),
            Patch(reboot_plan, "affinity_of", _blaming_the_reboot),
        ),
        needed={"drain_and_reboot"},
        symptom="rule 16: the canceled reboot",
        seed=70,
    ),
    "a restore waits for the conversion that waits for it": Bug(
        (Patch(arbiter, "blocker", _never_a_repair),),
        needed={"convert_to_mesh", "corrupt_database"},
        symptom="rule 16: restore.* waits for the conversion",
        seed=143,
    ),
    "a conversion fails a move": Bug(
        (_ignoring_transfers(OperationKind.CONVERSION), Patch(transfer_requests, "_node_problems", _refusing_turns)),
        needed={"interrupt_move"},
        symptom="rule 14: the move .* is switching to the mesh|rule 15: .* was restarted during the move",
        seed=29,
    ),
    "a reboot ignores transfers": Bug(
        (_ignoring_transfers(OperationKind.REBOOT),),
        needed={"interrupt_move"},
        symptom="rule 15: .* was restarted",
        seed=46,
    ),
    "an upgrade ignores transfers": Bug(
        (_ignoring_transfers(OperationKind.UPGRADE),),
        needed={"interrupt_move"},
        symptom="rule 15: .* was restarted",
        seed=6,
    ),
    "a backup takes away a quorum": Bug(
        (Patch(backup_plan, "must_wait", _pausing_any_member),),
        needed={"back_up"},
        symptom="rule 3: .* was paused",
        seed=2,
    ),
    "a restore takes away a quorum": Bug(
        (Patch(Operations, "_awaited_members", _exempting_restores),),
        needed={"restore"},
        symptom=r"rule 3: .* \(stopped for the restore",
        seed=451,
    ),
    "a replica with data gets a new hostname": Bug(
        (Patch(scheduler_loop, "choose_hostname", always("")),),
        needed={"switch_defaults"},
        symptom="rule 18: .* is now used as",
        seed=3,
    ),
    "a version that does not listen is good": Bug(
        (Patch(VersionProof, "lost_ports", always([])), Patch(judge, "_lacks_listener", always(False))),
        needed={"deploy"},
        symptom="rule 10: .* is good with .*deaf",
        seed=18,
    ),
    "backups starve a conversion": Bug(
        (Patch(arbiter, "CONFLICTS", _waiting_for_any_backup),),
        needed={"interrupt_backups"},
        symptom="rule 16: .* waits for a younger backup",
        seed=28,
    ),
    "a move ignores the drain of its destination": Bug(
        (Patch(transfer_plan, "abort_reason", _ignoring_drains),),
        needed={"interrupt_move"},
        symptom="rule 15: .* which is drained",
        seed=83,
    ),
    "a backup that hangs cannot be canceled": Bug(
        (Patch(backup_plan, "is_obsolete", always(False)),),
        needed={"hang_backups", "back_up"},
        symptom="rule 16: backup of .* has not ended",
        seed=55,
    ),
    "a move does not check its copy": Bug(
        (Patch(MoveSource, "_copy_and_check", _ignoring_mismatches),),
        needed={"move_volume"},
        symptom="rule 10: .* is stale",
        seed=5,
    ),
    "a volume's record stands still while its replica runs": Bug(
        (Patch(Worker, "advance_uses", always(None)),),
        needed={"roll_back_disk"},
        symptom="rule 10: .* is stale",
        seed=30,
    ),
    "a transfer drops the replica's hostname": Bug(
        (Patch(transitions, "claimed_hostname", always("")),),
        needed={"move_volume"},
        symptom=r"rule \d+: .* was written as",
        seed=5,
    ),
    "a replica starts empty if its node lacks the volume": Bug(
        tuple(Patch(module, "with_reports", _voiding_missing_claims) for module in (recorder, transitions)),
        needed={"lose_disk"},
        symptom="rule 10: .* is empty",
        seed=2,
    ),
    "the leader ends a deploy without waiting for its tasks": Bug(
        (Patch(applying, "_is_open", always(False)),),
        needed={"deploy"},
        symptom="rule 4: the client reports that deploy",
        seed=3,
    ),
    "a stack's rollback skips every service": Bug(
        (Patch(rollbacks, "_reason_to_skip", always("it already has its earlier spec")),),
        needed={"deploy", "roll_back_stack"},
        symptom="rule 4: after ",
        seed=3,
    ),
    "a node's missing runtime fails an update": Bug(
        (Patch(Task, "has_program_fault", always(False)),),
        needed={"deploy"},
        symptom="rule 19: .* is blamed",
        seed=1504,
    ),
    "a node without managers revives a job's task": Bug(
        (Patch(assignments, "local_restart_policy", _restarting_jobs_too),),
        needed={"lose_managers"},
        symptom="rule 20: .* belongs to a job",
        seed=10_000,
    ),
    "a new leader starts a dead node's clock again": Bug(
        (Patch(dispatcher, "store_silences", _storing_nothing),),
        needed={"lose_power"},
        symptom="rule 21: .* lacks",
        seed=10_007,
    ),
    "a silent node's task is stopped without a replacement": Bug(
        (Patch(outlook, "_takes_over", always(True)),),
        needed={"cut_worker"},
        symptom="rule 22: .* was stopped without a replacement",
        seed=10_001,
    ),
    "workers that fall silent together lose all their tasks": Bug(
        (Patch(NodeFacts, "_is_needed", always(True)),),
        needed={"cut_most_workers"},
        symptom="rule 23: .* had a reachable replica",
        seed=10_001,
    ),
    "a job does not wait for its silent node": Bug(
        (Patch(absence, "JOB_WAIT_S", lambda _: 30.0),),
        needed={"cut_job"},
        symptom="rule 24: .* started although",
        seed=10_002,
    ),
    "the only copy of a service is replaced like any task": Bug(
        (Patch(absence, "awaits_confirmation", always(False)),),
        needed={"cut_scheduler"},
        symptom="rule 25: .* started while",
        seed=10_002,
    ),
    "an exit with 0 is always taken for the end of a one-off": Bug(
        (Patch(run_once, "must_keep_running", always(False)),),
        needed=set(),
        symptom="rule 27: a worker that exits with 0 succeeded",
        seed=20_015,
    ),
    "the judge gives a program on another port no time to start": Bug(
        (Patch(judge, "judge_symptom", _judging_any_listener),),
        needed=set(),
        symptom="rule 26: a long migration did not succeed",
        seed=20_014,
    ),
    "a stack is tested with the services that it prunes": Bug(
        (Patch(deploy_loop, "out_of_traffic", always(())),),
        needed=set(),
        symptom="rule 27: a pruned backend that the proxy needs succeeded",
        seed=20_020,
    ),
    "a database leaves its directory": Bug(
        (Patch(mount_records, "is_single_replica", always(False)),),
        needed=set(),
        symptom="rule 40: site_db.* started on",
        seed=50_001,
    ),
    "services that share a directory start on different nodes": Bug(
        (Patch(groups, "_is_shared_path", always(False)),),
        needed=set(),
        symptom="rule 40: .*uploads is on",
        seed=50_000,
    ),
    "a clone is refused only while its original is connected": Bug(
        (Patch(CloneGuard, "admit", lambda _: _admit_every_machine),),
        needed=set(),
        symptom="rule 50: ",
        seed=60_000,
    ),
    "a history is known by its revision alone": Bug(
        (Patch(StateHistory, "contains", lambda _: lambda history, mark, revision: mark.revision <= revision),),
        needed=set(),
        symptom="rule 51: ",
        seed=60_000,
    ),
    "accepting older state returns a database to its old copy": Bug(
        (Patch(transitions, "mark_outdated", always(None)),),
        needed=set(),
        symptom="rule 51: the database has left",
        seed=60_001,
    ),
    "tasks stay on a node whose disk has failed": Bug(
        (Patch(NodeFacts, "moves_for_fault", always(False)),),
        needed=set(),
        symptom="rule 80: .* have not left",
        seed=80_000,
    ),
    "a task is ready before it listens where its predecessor did": Bug(
        (Patch(assignments, "with_expected_ports", lambda _: lambda *arguments: arguments[-1]),),
        needed=set(),
        symptom="rule 102",
        seed=21_000,
    ),
    "an undo leaves a renamed service removed": Bug(
        (Patch(undoing, "_recreate", always(None)),),
        needed=set(),
        symptom="rule 28: the stack has",
        seed=20_004,
    ),
}
