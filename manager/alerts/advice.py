"""The cause and the suggested fix of each issue, in words. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.compose.vanished_images import find_holder, vanished_cause, vanished_fix
from swarmpy.manager.alerts.replicas import StuckSlot
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.cluster.host_programs import MIN_VERSIONS
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.cluster.upgrade import NodeUpgrade
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.networking.route_status import CertificateStatus
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.states import Availability, RestartCondition, TaskState, UpdateState, enum_name
from swarmpy.model.storage.services.first_start import describe_half_initialized, half_initialized_fix
from swarmpy.model.storage.services.shared_volumes import shared_files_hint
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.failures import MAX_FAILURE_TIMES, PATTERN_WINDOW_S
from swarmpy.model.workload.hook import hook_job_name
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.members import member_names
from swarmpy.model.workload.rollout_progress import failed_hook
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.run_once import RESTART_ADVICE
from swarmpy.model.workload.service import MemberWait, Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import COMMAND_REASONS, Reason
from swarmpy.registry.reference import parse_reference
from swarmpy.security.server_certificates import format_time
from swarmpy.util.units import human_bytes, human_duration

MAX_QUOTE_LENGTH: Final = 400
"""The maximum length of a status text that a cause quotes, in characters."""

_PENDING_FIXES: Final[Mapping[str, str]] = {
    Reason.SWARM_IS_DRILL: "leave {} stopped, or end the drill or the stack's isolation if it may reach the outside",
    Reason.WAITING_FOR_OTHER_COPY: "wait for the earlier copy of {} to stop, or confirm that its node is off",
    Reason.WAITING_FOR_VOLUME: "wait for the tasks that still use the data of {} to stop",
    Reason.INSUFFICIENT_RESOURCES: "lower the reservations of {}, or have an admin add a node",
    Reason.HOST_PORT_IN_USE: "publish another port for {}, or have an admin add a node",
    Reason.MAX_REPLICAS: "scale {} down, raise its `--replicas-max-per-node`, or have an admin add a node",
    Reason.NODE_OFF_MESH: "have an admin bring a node for {} onto the mesh: `swarmpy alert issues` says how",
    Reason.NODE_OUTDATED: "have an admin upgrade a node for {}: `swarmpy alert issues` says how",
    Reason.UNMET_CONSTRAINT: "change the constraints of {}, or have an admin run `swarmpy node update --label-add`",
    Reason.NODE_NOT_ACTIVE: "have an admin activate a node for {}: `swarmpy node update --availability active NODE`",
    Reason.NODE_NOT_READY: "have an admin start the nodes that are down, or add a node for {}",
    Reason.NO_FREE_ADDRESS: "scale down the network's largest service, or move {} to a network with a larger subnet",
}
"""The suggested fix for each reason why a task is pending, most specific first. `{}` is the service's name."""


class IssueAdvice(NamedTuple):
    """Why something is wrong, and what to do about it. `fix` quotes each of the `remedies`."""

    cause: str
    fix: str
    remedies: tuple[Remedy, ...] = ()


def for_down_node(
    view: StoreView, node: Node, *, has_data: bool = False, may_run_only_copy: bool = False
) -> IssueAdvice:
    name = shlex.quote(remedies.node_ref(view, node))  # nodes choose their own names, and users paste the command
    remove = f"`swarmpy node rm {name}`"
    if node.manager is not None:
        remove = f"`swarmpy node demote {name}` and {remove}"
    if has_data:
        remove = f"`swarmpy volume restore --lost` for the data that services had there, and then {remove}"
    if may_run_only_copy:
        remove = f"{remedies.confirm_off(view, node).quoted} once it is off, then {remove}"
    return IssueAdvice(
        _quote(node.message) or "it is not connected to the leader",
        f"check the machine, its network, its clock and `swarmpy info` there; if it is gone for good, run {remove}",
    )


def for_left_node(view: StoreView, node: Node, *, has_data: bool) -> IssueAdvice:
    cause = "it stays listed until it is removed" + (", and its volumes still have services' data" if has_data else "")
    name = shlex.quote(remedies.node_ref(view, node))
    return IssueAdvice(cause, f"unless it will return, remove it with `swarmpy node rm {name}`")


def for_rejoined_node(node: Node) -> IssueAdvice:
    return IssueAdvice("a node gets a new ID when it joins", f"remove the old entry with `swarmpy node rm {node.id}`")


def for_unreachable_manager(node: Node) -> IssueAdvice:
    return IssueAdvice(
        "its manager does not respond to the leader, so the cluster tolerates one manager failure less",
        f"run `swarmpy swarm status`, and check `swarmpy info` and `journalctl -u swarmpyd` on {node.name}. "
        f"If that log has `raft_entries_lost` and the manager does not catch up, run `swarmpy node demote {node.name}` "
        "and promote the node again",
    )


def for_stuck_reboot(view: StoreView, node: Node, reboot: NodeReboot) -> IssueAdvice:
    cancel, retry = remedies.CANCEL_REBOOTS, remedies.retry_reboot(view, node)
    if reboot.step is RebootStep.FAILED:
        fix = f"fix the node and run {retry.quoted}, or run {cancel.quoted}"
        usable = (cancel,) if node.is_down else (retry, cancel)
        return IssueAdvice(f"its reboot failed: {_quote(reboot.message)}", fix, usable)
    fix = f"fix what it waits for, and it continues; or run {cancel.quoted}"
    return IssueAdvice(f"its reboot {_quote(reboot.message)}", fix, (cancel,))


def for_paused_upgrade(failed: NodeUpgrade) -> IssueAdvice:
    resume, roll_back = remedies.RESUME_UPGRADE, remedies.ROLL_BACK_UPGRADE
    fix = f"fix the node and run {resume.quoted}, or run {roll_back.quoted}"
    return IssueAdvice(failed.message, fix, (resume, roll_back))


def for_unserved_routes() -> IssueAdvice:
    return IssueAdvice(
        f"no node that is up has HAProxy {MIN_VERSIONS['haproxy']} or later and meets the constraints for routes",
        "have an admin install the package haproxy on a node, or check the nodes' labels",
    )


def for_certificate(status: CertificateStatus, affected_hosts: int) -> IssueAdvice:
    cause = _quote(status.problem)
    if status.expires_at:
        cause += f"; the current certificate's expiry is {format_time(status.expires_at)}"
    if affected_hosts > 1:
        cause += f"; {affected_hosts} host names have problems, see `swarmpy route ls`"
    return IssueAdvice(cause, status.fix)


def for_route_problems(node: Node, problems: Sequence[str]) -> IssueAdvice:
    return IssueAdvice(
        _quote("; ".join(problems)), f"run `swarmpy route ls` for each problem of {node.name} and its fix"
    )


def for_unserved_ports(node: Node) -> IssueAdvice:
    cause = "; ".join(port.reason or f"port {port.port} is unavailable" for port in node.unserved_ports)
    return IssueAdvice(_quote(cause), f"free the port on {node.name}, or publish another one")


def for_ufw(node: Node) -> IssueAdvice:
    fix = f"do that as root on {node.name}, or manage the firewalls yourself: `swarmpy swarm update --firewall=false`"
    return IssueAdvice(_quote(node.description.ufw_problem), fix)


def for_firewall(node: Node) -> IssueAdvice:
    fix = f"as root on {node.name}, make that change, and save it in the firewall's configuration"
    return IssueAdvice(
        _quote("; ".join(node.description.firewall_problems)), f"{fix}; `swarmpy info` there shows it too"
    )


def for_rejected_login(service: Service) -> IssueAdvice:
    registry = parse_reference(service.spec.task.container.image).domain
    return IssueAdvice(
        f"{registry} rejects the stored login, so tasks cannot start on a node that lacks the image",
        f"run `swarmpy login {registry}` and then `swarmpy service update --with-registry-auth {service.name}`. If its "
        "logins expire, as ECR's do after 12 hours, do that on a schedule, or upload the image with "
        "`swarmpy image push --swarm`",
    )


def for_vanished_image(view: StoreView, service: Service) -> IssueAdvice:
    holder = find_holder(service, view.find(TASKS, "service_id", service.id), view.all(NODES))
    return IssueAdvice(vanished_cause(service.spec), vanished_fix(service.spec, holder))


def for_user_port(node: Node) -> IssueAdvice:
    fix = f"free the port on {node.name}, or choose another with `swarmpy swarm update --user-port PORT`"
    return IssueAdvice(_quote(node.user_port_problem), f"{fix}; for other causes, read that manager's log")


def for_missing_stats(node: Node) -> IssueAdvice:
    return IssueAdvice(
        "its usage, traffic and background work are unknown, so their problems go unreported, and autoscaled "
        "services do not scale down",
        f"read `journalctl -u swarmpyd` on {node.name}",
    )


def for_half_initialized(view: StoreView, service: Service, task: Task) -> IssueAdvice:
    node = view.get(NODES, task.node_id)
    fix = half_initialized_fix(service, task, task.node_id if node is None else remedies.node_ref(view, node))
    accept = remedies.accept_half_initialized(service.name)
    return IssueAdvice(describe_half_initialized(service, task), fix, (accept,))


def for_exited_service(service: Service, task: Task) -> IssueAdvice:
    uptime = human_duration(task.status_at - task.ready_since)
    cause = f"task {_task_name(service, task)} exited with code 0 after {uptime}, and its file sets no restart policy"
    return IssueAdvice(cause, f"{RESTART_ADVICE}, and deploy again")


def for_slot(service: Service, slot: StuckSlot, down: Mapping[str, Node], disk_fix: str) -> IssueAdvice:
    """Explain why a replica has no task that stays ready.

    Args:
        down: the nodes that are down, by id.
        disk_fix: the fix if a full disk keeps the task from being prepared; otherwise empty.
    """
    task, name = slot.task, service.name
    restart = f"`swarmpy service update --force {name}`"
    if task.is_wanted and task.node_id in down:
        node = down[task.node_id]
        cause = f"task {_task_name(service, task)} is on node {node.name}, which is down"
        fix = f"have an admin bring {node.name} back"
        if service.spec.restart.condition is RestartCondition.NONE and task.state >= TaskState.STARTING:
            return IssueAdvice(f"{cause} (the restart policy does not replace it)", f"{fix}, or run {restart}")
        return IssueAdvice(cause, f"{fix}, or add a node that can run {name}")
    if task.lacks_check_program:
        return for_missing_check_program(service, task)
    if task.is_unhealthy:
        return _for_unhealthy_task(service, task)
    if task.is_wanted and not task.node_id and (task.pending_reason or service.allocation_problem):
        return for_pending_task(service, task)
    if task.desired_reason and task.desired_state > TaskState.RUNNING:
        cause = f"task {_task_name(service, task)} was stopped: {_quote(task.desired_reason)}"
        return IssueAdvice(f"{cause} (the restart policy does not replace it)", f"run {restart}")
    if slot.crashed is not None:
        cause, fix, _ = _for_stopped_task(service, slot.crashed)
        fix = disk_fix or fix
        if not task.is_settled:
            return IssueAdvice(
                f"{cause} (restarted {task.restarts} times in a row)" if task.restarts > 1 else cause, fix
            )
        return IssueAdvice(f"{cause} (the restart policy does not replace it)", f"{fix}; then run {restart}")
    if task.serves_no_port:
        return for_closed_ports(service, task)
    if task.is_endpoint:  # a crash loop, but the task history limit has removed the failed task
        cause = f"task {_task_name(service, task)} was restarted {task.restarts} times in a row"
        return IssueAdvice(cause, "`swarmpy events --since 10m` shows why its tasks stopped")
    state = "running but not ready" if task.state is TaskState.RUNNING else f"still {enum_name(task.state)}"
    cause = f"task {_task_name(service, task)} is {state}"
    if task.not_ready_reason:
        cause = f"{cause}: {_quote(task.not_ready_reason)}"
    if task.state in (TaskState.STARTING, TaskState.RUNNING):
        return IssueAdvice(cause, f"read `swarmpy service logs {name}`, and check the service's health check and ports")
    return IssueAdvice(cause, disk_fix or f"run `swarmpy service ps {name}`; check that the node can pull the image")


def _for_unhealthy_task(service: Service, task: Task) -> IssueAdvice:
    cause = f"task {_task_name(service, task)} is {_quote(task.not_ready_reason) or 'unhealthy'}"
    fate = "it keeps running" + (" until a successor is healthy" if task.awaits_healthy_successor else "")
    traffic = ", and gets traffic while no replica is healthy" if task.is_last_resort else ""
    fix = f"read `swarmpy service logs {service.name}`, and check what the health check depends on"
    if task.awaits_healthy_successor:
        kill = remedies.kill_unhealthy(service.name)
        return IssueAdvice(
            f"{cause} ({fate}{traffic})", f"{fix}; if no successor can run beside it, run {kill.quoted}", (kill,)
        )
    restart = remedies.restart(service.name)
    return IssueAdvice(f"{cause} ({fate}{traffic})", f"{fix}; if the task hangs, run {restart.quoted}", (restart,))


def for_missing_check_program(service: Service, task: Task) -> IssueAdvice:
    traffic = "gets traffic while no replica is healthy" if task.is_last_resort else "gets no traffic"
    return IssueAdvice(
        f"task {_task_name(service, task)} keeps running, and {traffic}: {_quote(task.message)}",
        f"correct the image or the health check, and {'deploy again' if service.stack else 'update the service'}",
    )


def for_pending_task(service: Service, task: Task) -> IssueAdvice:
    reason = _quote(task.pending_reason or service.allocation_problem)
    explain = f"`swarmpy service explain {service.name}` shows why each node is ruled out"
    fix = next((text for cause, text in _PENDING_FIXES.items() if cause in task.pending_causes), "")
    return IssueAdvice(
        f"task {_task_name(service, task)} cannot be scheduled: {reason}",
        f"{fix.format(service.name)}; {explain}" if fix else explain,
    )


def for_awaited_node(
    view: StoreView, service: Service, task: Task, found: IssueAdvice, node: Node, eligible: Sequence[Node]
) -> IssueAdvice:
    """Return advice for a pending task that names the node that the task waits for.

    Args:
        found: the advice based on the scheduler's message, which counts the unsuitable nodes but does not name them.
        eligible: the nodes that meet the task's constraints, if all of them are down or not active.
    """
    steps = [f"bring back node {node.name}"] if node.is_down else []
    activate = () if node.spec.availability is Availability.ACTIVE else (remedies.activate_node(view, node),)
    steps += (f"run {remedy.quoted}" for remedy in activate)
    fix = f"have an admin {' and '.join(steps)}"
    state = "down" if node.is_down else f"set to {enum_name(node.spec.availability)}"
    if node not in eligible:
        cause = f"{found.cause}; it waits for node {node.name}, which is {state}"
        return IssueAdvice(cause, f"{fix}; or {found.fix}", activate)
    cause = f"the only node that can run it, {node.name}, is {state}"
    if len(eligible) > 1:
        cause = f"all {len(eligible)} nodes that can run it are down or not active; {node.name} is {state}"
    return IssueAdvice(f"task {_task_name(service, task)} cannot be scheduled: {cause}", fix, activate)


def for_repeated_crashes(service: Service, times: Sequence[float], last: Task | None) -> IssueAdvice:
    """Explain a pattern of crashes. `last` is the newest crashed task, unless the history limit has removed it."""
    cause = f"its tasks crashed {_how_often(times)}"
    if last is None:
        return IssueAdvice(cause, f"read `swarmpy service logs {service.name}`")
    latest, fix, _ = _for_stopped_task(service, last)
    return IssueAdvice(f"{cause}; most recently, {latest}", fix)


def for_repeated_oom_kills(service: Service, times: Sequence[float]) -> IssueAdvice:
    cause = f"processes of its tasks were killed for lack of memory {_how_often(times)}"
    limit_bytes = service.spec.task.limits.memory_bytes
    detail = f"the limit is {human_bytes(limit_bytes)}" if limit_bytes else "it has no limit, so its node ran out"
    return IssueAdvice(f"{cause}; {detail}", _memory_fix(service))


def for_task_without_data(
    view: StoreView,
    service: Service,
    task: Task,
    found: IssueAdvice,
    claim: VolumeClaim,
    node: Node | None,
    restore: IssueAdvice | None,
    *,
    waits: bool,
) -> IssueAdvice:
    """Return advice for a task that cannot run on the node that has its data.

    The advice keeps the cause in `found` but replaces the fix, because the usual fixes would start the task on another
    node, without its data.

    Args:
        node: the node with the data; None if it was removed.
        restore: how to restore the data; None if it has no backup, and no primary to copy.
        waits: the task does not start without the data.
    """
    abandon_data = remedies.abandon_data_of(_task_name(service, task))
    commands: tuple[Remedy, ...] = ()
    if node is None and restore is not None:
        fix, commands = restore.fix, restore.remedies
    elif node is None:
        fix = f"have an admin copy {claim.label} to another node, and "
        fix += (
            "constrain the service to it"
            if claim.is_directory
            else f"run `swarmpy volume adopt {claim.source} --node NODE`"
        )
    elif node.is_cordoned and not node.is_down:
        is_reboot = node.maintenance is node.reboot and not node.is_off_mesh
        awaited = f"the reboot of node {node.name}" if is_reboot else f"the mesh on node {node.name}"
        fix = f"wait for {awaited}, which has its data ({claim.label})"
    elif node.is_down:
        fix = f"bring back node {node.name}, which has its data ({claim.label})"
        if restore is not None:
            fix, commands = f"{fix}; if it is gone for good, {restore.fix}", restore.remedies
    elif node.spec.availability is not Availability.ACTIVE:
        activate = remedies.activate_node(view, node)
        fix, commands = f"have an admin activate the node with its data ({claim.label}): {activate.quoted}", (activate,)
    elif task.pending_causes == (Reason.WAITING_FOR_VOLUME,):
        return found
    else:
        explain = f"`swarmpy service explain {service.name}`"
        fix = f"let node {node.name}, which has its data ({claim.label}), run it: {explain} shows what prevents that"
    if abandon_data in commands:
        return IssueAdvice(found.cause, fix, commands)
    if not waits:
        return IssueAdvice(found.cause, f"{fix}; on any other node it starts without that data", commands)
    fix += f"; to start it without that data instead, a deployer can run {abandon_data.quoted}"
    return IssueAdvice(found.cause, fix, (*commands, abandon_data))


def for_primary(service: Service, cause: str) -> IssueAdvice:
    name = service.name
    return IssueAdvice(_quote(cause), f"see `swarmpy service ps {name}` and `swarmpy service logs {name}`")


def for_awaited_member(service: Service, wait: MemberWait) -> IssueAdvice:
    name, proceed = service.name, remedies.proceed(service.name)
    awaited = f"{member_names(name, wait.missing)} is ready" if wait.missing else "there is a primary"
    return IssueAdvice(
        f"{member_names(name, wait.held)} will not be stopped until {awaited}",
        f"see what is wrong with `swarmpy service ps {name}`; to continue anyway, which can cost a quorum, an "
        f"operator can run {proceed.quoted}",
        (proceed,),
    )


def for_data_left_behind(service: Service, claims: Sequence[VolumeClaim]) -> IssueAdvice:
    name, acknowledge = service.name, remedies.acknowledge_data(service.name)
    return IssueAdvice(
        _quote("; ".join(f"{name}.{claim.slot} was started without its {claim.location}" for claim in claims)),
        "if that data is needed, have an admin merge it into the volume that is now in use, which has the later "
        f"writes; then, or if it is not needed, an operator can run {acknowledge.quoted}, which deletes nothing",
        (acknowledge,),
    )


def for_closed_ports(service: Service, task: Task) -> IssueAdvice:
    return IssueAdvice(
        f"task {_task_name(service, task)} is running, but {_quote(task.port_problem)}",
        "publish the port that the program listens on, and make it listen on all addresses, not only 127.0.0.1; "
        "if it needs no port, remove the port from the service" + _old_files_hint(service, task),
    )


def for_failed_update(service: Service, failed: Task | None, replaced: HistoryEntry | None = None) -> IssueAdvice:
    """Explain a paused or rolled back update, given the service's newest failed task and its previous version."""
    status, name = service.update_status, service.name
    cause = _quote(status.message)
    evidence = f"logs {hook_job_name(name)}" if failed_hook(service) else f"ps {name}"
    if service.release.spec_version == service.spec_version and service.release.rollback_reason:
        cause = _quote(service.release.rollback_reason)
        if service.analysis is not None and service.analysis.spec_version == service.spec_version - 1:
            evidence = f"logs {name}"
    elif status.state is UpdateState.ROLLBACK_COMPLETED:  # the message no longer has the cause
        cause = "the new tasks did not become ready" if failed is None else _for_stopped_task(service, failed).cause
        if replaced is not None and replaced.verdict and (failed is None or failed.spec_version != replaced.number):
            cause = _quote(replaced.message)
    fix = f"find the error in `swarmpy service {evidence}`, and deploy a corrected version"
    if status.state is UpdateState.PAUSED and service.previous_spec is not None:
        fix = f"{fix}, or run `swarmpy service rollback {name}`"
    elif status.state is UpdateState.ROLLBACK_COMPLETED:
        fix = f"{fix}, or accept the current one with `swarmpy service restart {name}`"
    elif status.state is UpdateState.ROLLBACK_PAUSED:  # the version has worked before
        resume = remedies.control_update(name, RolloutAction.RESUME)
        return IssueAdvice(cause, f"{fix}, or if the cause was outside the service, run {resume.quoted}", (resume,))
    return IssueAdvice(cause, fix)


def for_waiting_update(service: Service, action: RolloutAction) -> IssueAdvice:
    proceed, abort = (remedies.control_update(service.name, choice) for choice in (action, RolloutAction.ABORT))
    return IssueAdvice(
        f"version {service.spec_version} is not fully rolled out, and will not be until someone decides",
        f"continue with {proceed.quoted}, or cancel with {abort.quoted}",
        (proceed, abort),
    )


def for_failed_run(service: Service, run: Run) -> IssueAdvice:
    name = service.name
    fix = f"read `swarmpy service logs {name}`, then run the job again with `swarmpy service update --force {name}`"
    return IssueAdvice(
        _quote(run.message), f"{fix}; if it needs more time, raise --job-timeout" if run.has_timed_out else fix
    )


def for_retrying_run(service: Service, failed: Task | None, count: int) -> IssueAdvice:
    """Return the advice for a job's task that has failed `count` times. `failed` is None if no attempt is kept."""
    if failed is None:
        return IssueAdvice(f"a task has failed {count} times", f"read `swarmpy service logs {service.name}`")
    found = _for_stopped_task(service, failed)
    fix = f"{found.fix}; then run the job again with `swarmpy service update --force {service.name}`"
    return IssueAdvice(f"after {count} attempts, {found.cause}", fix)


def _for_stopped_task(service: Service, task: Task) -> IssueAdvice:
    name = service.name
    outcome = "exited with code 0" if task.state is TaskState.COMPLETE else f"failed: {task.error or task.message}"
    if task.status_reason == Reason.OUT_OF_MEMORY:
        fix = _memory_fix(service)
    elif task.status_reason == Reason.OUT_OF_PROCESSES:
        fix = f"correct the program, or limit it with `swarmpy service update --limit-pids NUMBER {name}`"
    elif task.status_reason == Reason.UNHEALTHY:
        fix = f"read `swarmpy service logs {name}`, and correct the program or its health check"
        check = service.spec.task.container.healthcheck
        if not task.ready_since and not (check and check.start_period_s >= DEFAULT_DEADLINE_S):
            fix = f"{fix}; if the program only starts slowly, raise --health-start-period"
    elif task.has_program_fault:
        fix = "have an admin repair the task's node; `swarmpy info` there has the details"
    elif task.status_reason in COMMAND_REASONS:
        fix = f"correct the command or the image with `swarmpy service update {name}`"
    elif task.state is TaskState.REJECTED:
        fix = f"correct the image, mounts or settings that the error names with `swarmpy service update {name}`"
    elif task.state is TaskState.COMPLETE:
        fix = "keep the program in the foreground, or run it as a job (--mode replicated-job)"
    else:
        fix = f"read `swarmpy service logs {name}`, and correct the program or its settings"
        fix += f"; {hint}" if (hint := shared_files_hint(service.spec)) else ""
    return IssueAdvice(f"task {_task_name(service, task)} {_quote(outcome)}", fix + _old_files_hint(service, task))


def _old_files_hint(service: Service, task: Task) -> str:
    if not task.kept_files or not task.continues:
        return ""
    update = f"`swarmpy service update --force {service.name}`"
    return f"; each restart keeps the container's files: if they are the cause, {update} discards them"


def _memory_fix(service: Service) -> str:
    if not service.spec.task.limits.memory_bytes:
        reserve = f"`swarmpy service update --reserve-memory SIZE {service.name}`"
        return f"reserve what it needs with {reserve}, contain a leak with --limit-memory, or add memory"
    return f"raise the limit with `swarmpy service update --limit-memory SIZE {service.name}`, or reduce its memory use"


def _how_often(times: Sequence[float]) -> str:
    count = f"at least {len(times)}" if len(times) >= MAX_FAILURE_TIMES else len(times)
    return f"{count} times in the last {PATTERN_WINDOW_S / 60:.0f} minutes"


def _task_name(service: Service, task: Task) -> str:
    return f"{service.name}.{task.slot_id}"


def _quote(text: str) -> str:
    return text if len(text) <= MAX_QUOTE_LENGTH else f"{text[:MAX_QUOTE_LENGTH]} ..."
