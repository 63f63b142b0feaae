"""The report on a failed deploy: what it changed, what was rolled back, and how to undo the rest. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.model.deploys.deploy_run import DeployEventKind, DeployRun
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy

_LABELS: Final = {
    DeployEventKind.UPDATED: "Updated",
    DeployEventKind.RELEASED: "Updated",
    DeployEventKind.CREATED: "Created",
    DeployEventKind.REMOVED: "Removed",
    DeployEventKind.REAPPLIED: "Deployed again",
    DeployEventKind.ROLLED_BACK: "Rolled back",
    DeployEventKind.DISCARDED: "Removed again",
    DeployEventKind.RECREATED: "Created again",
    DeployEventKind.SKIPPED: "Not deployed",
}
_UPDATES: Final = (DeployEventKind.UPDATED, DeployEventKind.RETRIED)
_LASTING: Final = ("Updated", "Created", "Removed", "Deployed again")


def group_changes(run: DeployRun) -> dict[str, list[str]]:
    """Return service names grouped by the deploy's last action on them, such as `Rolled back`."""
    groups: defaultdict[str, list[str]] = defaultdict(list)
    labels = {event.name: _LABELS[event.kind] for event in run.events if event.kind in _LABELS}
    for name, label in labels.items():
        groups[label].append(name)
    return groups


def lasting_changes(run: DeployRun) -> list[str]:
    """Return the names of the services that are not as they were before the deploy."""
    groups = group_changes(run)
    return [name for label in _LASTING for name in groups[label]]


def continuation_note(stack: str) -> str:
    return f"The managers continue the deploy: follow it with `swarmpy stack wait {stack}`."


def describe_failure(deploy: StackDeploy) -> str:
    """Return why a deploy has not succeeded, with the managers' reason for each write that they refused."""
    outcome = deploy.result.label if deploy.result is DeployResult.FAILED else f"was {deploy.result.label}"
    events = deploy.run.events if deploy.run is not None else ()
    refusals = (f"service {event.name}: {event.note}" for event in events if event.kind is DeployEventKind.REFUSED)
    noun = "deploy" if deploy.restore is None else "data copy" if deploy.copied_stack else "rollback"
    return "\n".join((f"the {noun} of stack {deploy.stack} {outcome}: {deploy.message}", *dict.fromkeys(refusals)))


def describe_changes(stack: str, run: DeployRun, data: Sequence[str] = ()) -> list[str]:
    """Return the lines to print after a deploy's error. Changes are listed only if the deploy touched several objects.

    Args:
        data: the secrets and configs that got new data, such as `secret shop_key`.
    """
    if run.restore is not None:
        return []
    return [*_describe_services(stack, run, data), *_describe_way_back(stack, run), *_describe_upgrade(run)]


def _describe_upgrade(run: DeployRun) -> Iterator[str]:
    """Yield the upgrade instructions for each database that has a dump, and whose new image has failed."""
    if (point := run.restore_point) is None:
        return
    events = run.latest_events().values()
    failed = {event.service_id: event.name for event in events if event.kind in _UPDATES and event.name in run.failed}
    for backup in point.backups:
        if backup.point.is_stream and (name := failed.get(backup.service_id)) in point.updated:
            steps = f"run `swarmpy volume restore {backup.volume}`"
            if not run.complete_dumps:
                steps = (
                    f"deploy its earlier image again, stop the services that write to it, deploy only {name} with the "
                    f"new image, and {steps}"
                )
            yield f"If {name} is a new major version that refuses the old files, move its data as a dump: {steps}."


def _describe_way_back(stack: str, run: DeployRun) -> list[str]:
    if (point := run.restore_point) is None:
        return []
    deployed = (event.name for event in run.events if event.kind in (DeployEventKind.CREATED, *_UPDATES))
    names = dict.fromkeys(name for name in deployed if name in point.updated)
    if not names:
        return []
    return [
        f"The new image of {', '.join(names)} may have migrated data, which no automatic rollback takes back. To "
        f"return to the images and the data from before the update, run `swarmpy stack rollback --with-data {stack}`."
    ]


def _describe_services(stack: str, run: DeployRun, data: Sequence[str]) -> list[str]:
    groups = group_changes(run)
    if sum(map(len, groups.values())) + len(data) <= 1 and not groups["Deployed again"]:
        return []
    undo = []
    # Suggest a rollback only if other services were updated. The error already has advice for the failed service, which
    # may be a job that a rollback would skip.
    if any(name not in run.failed for name in groups["Updated"]):
        undo.append(f"run `swarmpy stack rollback {stack}`")
    if groups["Created"]:
        undo.append(f"run `swarmpy service rm {' '.join(groups['Created'])}`")
    if groups["Removed"] or data:  # a rollback creates nothing, and leaves secrets and configs as they are
        undo = [f"deploy the earlier files{' with --prune' if groups['Created'] else ''}"]
    groups["Updated"][:0] = sorted(data)
    is_undone = not any(groups[label] for label in _LASTING)
    lines = [f"The deploy of stack {stack} {'was undone' if is_undone else 'is incomplete'}:"]
    lines += [f"  {label}: {', '.join(groups[label])}" for label in dict.fromkeys(_LABELS.values()) if groups[label]]
    explained = (DeployEventKind.STAYED, DeployEventKind.REAPPLIED)
    reasons = [f"{event.name} {event.note}." for event in run.events if event.kind in explained]
    # `reasons` explains the changes that the automatic undo deliberately left in place. If there are any, do not advise
    # undoing them, unless the managers also rejected one of the deploy's writes.
    is_refused = any(event.kind is DeployEventKind.REFUSED for event in run.events)
    advice = [f"To undo it, {' and '.join(undo)}."] if undo and (is_refused or not reasons) else []
    return [*lines, *reasons, *advice]
