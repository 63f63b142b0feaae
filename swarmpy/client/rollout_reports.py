"""Progress lines and failure messages for a service with a rollout policy."""

from __future__ import annotations

from swarmpy.model.workload.rollout_progress import describe_rollout, failed_hook, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service


def rollout_lines(service: Service) -> tuple[str, ...]:
    """Return progress lines for the current rollout: the result of its analysis, and its stage.

    A failed analysis is left out, because the failure message reports it.
    """
    if rollout_stage(service) is RolloutStage.NONE:
        return ()
    if service.analysis is None or not service.analysis_verdict.allows_rollout:
        return (describe_rollout(service),)
    return (service.analysis.message, describe_rollout(service))


def hook_output(service: Service) -> str:
    """Return the last output lines of the before-update command that stopped the latest update; empty if none did.

    Each line is indented, and starts with a newline.
    """
    run = failed_hook(service)
    return "".join(f"\n  | {line}" for line in run.last_lines) if run else ""


def rollback_message(service: Service, spec_version: int) -> str:
    """Return why the rollout of `spec_version` was rolled back, and to which version; empty if none was."""
    rollout_status = service.release
    # Right after a rollback, `rollout_status.spec_version` is still the number of the failed version.
    if rollout_status.spec_version < spec_version or not rollout_status.rollback_reason:
        return ""
    cause = f"{rollout_status.rollback_reason}{hook_output(service)}"
    note = service.update_status.note
    return (
        f"service {service.name}: {cause}\nrolled back to version {rollout_status.stable_version}{note and '; '}{note}"
    )
