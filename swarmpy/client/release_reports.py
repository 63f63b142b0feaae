"""Progress lines and failure messages for a service with a release policy."""

from __future__ import annotations

from swarmpy.model.release_progress import awaits_verdict as awaits_verdict
from swarmpy.model.release_progress import describe_release, failed_hook, release_stage
from swarmpy.model.release_status import ReleaseStage
from swarmpy.model.service import Service


def release_lines(service: Service) -> tuple[str, ...]:
    """Return the stage of the release in progress and its verdict. A failed one is left to the failure message."""
    if release_stage(service) is ReleaseStage.NONE:
        return ()
    if service.analysis is None or not service.analysis_verdict.allows_rollout:
        return (describe_release(service),)
    return (service.analysis.message, describe_release(service))


def hook_output(service: Service) -> str:
    """Return the last lines of the hook that stopped the latest update, if one did, each indented on a new line."""
    run = failed_hook(service)
    return "".join(f"\n  | {line}" for line in run.last_lines) if run else ""


def rollback_message(service: Service, spec_version: int) -> str:
    """Return why the release of `spec_version` was rolled back, and to which version; empty if none was."""
    release = service.release
    # The transaction that rolls back still leaves the failed version's number in the release.
    if release.spec_version < spec_version or not release.rollback_reason:
        return ""
    cause = f"{release.rollback_reason}{hook_output(service)}"
    note = service.update_status.note
    return f"service {service.name}: {cause}\nrolled back to version {release.stable_version}{note and '; '}{note}"
