"""What a deploy does when one of its writes is refused, or one of its steps raises an exception. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.deploys import restoring
from swarmpy.manager.deploys.applying import remaining_removals, removal
from swarmpy.manager.deploys.results import MAX_MESSAGE_LENGTH, finished
from swarmpy.manager.deploys.steps import DeployState, Step, Write, undoing, with_events
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.reasons import Reason

INTERNAL_ERROR: Final = "an internal error stopped it: find `deploy_failed` in the leader's log, and report it"


def after_exception(deploy: StackDeploy, now_s: float) -> StackDeploy:
    """Return the deploy's new state after a step has raised an exception.

    A deploy that was applying changes is undone, since only its row has the specs of the services that it removed.
    """
    if deploy.run is not None and deploy.run.phase is DeployPhase.APPLYING:
        return undoing(deploy, INTERNAL_ERROR, now_s)
    return finished(deploy, DeployResult.FAILED, INTERNAL_ERROR, now_s)


def after_refusal(state: DeployState, write: Write, error: SwarmError) -> Step:
    """Return a deploy's next step after the API has rejected one of its writes.

    The error may quote a spec, so it is kept out of the deploy's result message.
    """
    event, deploy, now_s = write.event, state.deploy, state.now_s
    detail = error.message[:MAX_MESSAGE_LENGTH]
    refused = DeployEvent(DeployEventKind.REFUSED, event.name, note=detail)
    cause = detail if error.code is Code.UNAUTHENTICATED else "the managers refused the change"
    if event.kind is DeployEventKind.PRUNED:  # a failed prune is only a warning: the object may be in use
        warnings = [] if error.code is Code.NOT_FOUND else [DeployEvent(DeployEventKind.WARNING, "", note=detail)]
        return with_events(deploy, now_s, event, *warnings)
    if state.run.phase is DeployPhase.RESTORING:  # the write is retried once, after the other services
        if any(earlier.kind is refused.kind and earlier.name == event.name for earlier in state.run.events):
            return restoring.failed(state, f"{event.name} could not be restored: {cause}", has_swapped=True)
        return with_events(deploy, now_s, refused)
    if state.run.phase is DeployPhase.UNDOING:
        note = f"could not be {'deployed again' if event.kind is DeployEventKind.REAPPLIED else 'restored'}: {cause}"
        if event.kind is DeployEventKind.REAPPLIED:
            return state.ended(DeployResult.FAILED, f"{deploy.message}; {event.name} {note}", refused)
        return with_events(deploy, now_s, refused, DeployEvent(DeployEventKind.STAYED, event.name, note=note))
    if error.reason == Reason.QUOTA_EXCEEDED and state.pending and (pruned := remaining_removals(state)):
        return removal(state, pruned[0], successor=event.name)
    if not state.pending:  # the refused write was a removal, after all new versions proved good
        return state.ended(DeployResult.FAILED, f"{event.name} could not be removed: {cause}", refused)
    return undoing(with_events(deploy, now_s, refused), f"{event.name}: {cause}", now_s)
