"""The report on a deploy that failed halfway: what it changed, what it did not, and how to undo it. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final

from swarmpy.stack.plan import DeployAction, DeployStep

_LABELS: Final = {
    DeployAction.CREATE: "Created",
    DeployAction.UPDATE: "Updated",
    DeployAction.FREE_PORTS: "Updated",
    DeployAction.REMOVE: "Removed",
}
_ORDER: Final = ("Updated", "Created", "Removed", "Rolled back", "Not deployed")


def failure_report(
    stack: str,
    steps: Sequence[DeployStep],
    sent: Sequence[DeployStep],
    *,
    data: Sequence[str],
    rolled_back: Collection[str],
    is_latest: bool = True,
) -> str:
    """Return the lines that follow a deploy's error.

    The result is empty if the deploy changes at most one object, since the error itself describes that object.

    Args:
        sent: the steps that the managers accepted.
        data: the secrets and configs that got new data, such as `secret shop_key`.
        rolled_back: the names of the services that have since returned to their earlier version.
        is_latest: False if the stack has been deployed again since. An undo would then take back that deploy.
    """
    if len({step.name for step in steps if step.action in _LABELS}) + len(data) <= 1:
        return ""
    groups: defaultdict[str, list[str]] = defaultdict(list, Updated=sorted(data))
    done = {step.name: step for step in sent if step.action in _LABELS}  # the last step of each service
    for name, step in done.items():
        groups["Rolled back" if name in rolled_back else _LABELS[step.action]].append(name)
    groups["Not deployed"] = [
        *dict.fromkeys(step.name for step in steps if step.action in _LABELS and step not in sent)
    ]
    lines = [f"The deploy of stack {stack} is incomplete:"]
    lines += [f"  {label}: {', '.join(groups[label])}" for label in _ORDER if groups[label]]
    undo = []
    if any(step.name in groups["Updated"] and _can_roll_back(step) for step in done.values()):
        undo.append(f"run `swarmpy stack rollback {stack}`")
    if groups["Created"]:
        undo.append(f"run `swarmpy service rm {' '.join(groups['Created'])}`")
    if groups["Removed"] or data:  # a rollback restores no removed service, secret or config
        undo = ["deploy the earlier files with --prune"]
    if undo and is_latest:
        lines.append(f"To undo it, {' and '.join(undo)}.")
    return "".join(f"\n{line}" for line in lines)


def _can_roll_back(step: DeployStep) -> bool:
    """Return whether `stack rollback` restores a step's service. It skips a job that would run again."""
    return step.spec is not None and (not step.spec.mode.kind.is_job or step.spec.mode.schedule is not None)
