"""The latest release that can affect a service's requests, and the command that undoes it. Pure.

A route's requests also fail when a service behind it is broken, so a release of any service in its stack counts.
"""

from __future__ import annotations

from typing import Final

from swarmpy.manager.store.tables import SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.release_watch import Release
from swarmpy.model.workload.service import Service, VersionOrigin, version_id
from swarmpy.util.units import format_utc

_TOGETHER_S: Final = 30.0
"""Versions that are created within this time are one release. Docker's `stack deploy` leaves no other record of it."""
_MAX_COMMANDS: Final = 5


def latest_release(view: StoreView, service: Service) -> Release:
    """Return the latest change to the versions of a service, or of its stack's services. Jobs are left out."""
    peers = view.find(SERVICES, "stack", service.stack) if service.stack else ()
    members = [service, *(peer for peer in peers if not peer.spec.mode.kind.is_job and not is_helper(peer.name))]
    created_at = {member.id: _version_time(view, member) for member in members}
    newest = max(members, key=lambda member: (created_at[member.id], member.id))
    for deploy in _deploys(view, service.stack):
        deployed = {(row.name, row.spec_version) for row in deploy.services if row.is_changed}
        if (newest.name, newest.spec_version) in deployed and deploy.created_at <= created_at[newest.id]:
            changed = [member for member in members if (member.name, member.spec_version) in deployed]
            versions = {
                member.id: member.spec_version for member in changed if created_at[member.id] >= deploy.created_at
            }
            return Release(deploy.id, f"deploy {deploy.number}, in which {deploy.summary}", versions)
    changed = [member for member in members if created_at[member.id] >= created_at[newest.id] - _TOGETHER_S]
    user = (newest.origin or VersionOrigin()).user or "the managers"
    summary = (
        f"version {newest.spec_version} of {newest.name}, created by {user} at {format_utc(created_at[newest.id])}"
    )
    return Release(version_id(newest.id, newest.spec_version), summary, {row.id: row.spec_version for row in changed})


def undo_advice(view: StoreView, stack: str, release: Release) -> str:
    """Return how to get the versions from before a release back."""
    updated = [
        (service, number - 1)
        for service_id, number in release.versions.items()
        if (service := view.get(SERVICES, service_id)) and view.get(SERVICE_HISTORY, version_id(service_id, number - 1))
    ]
    if not updated:
        return "deploy a fix, since there is no earlier version to roll back to"
    if all(_has_version(view, service, earlier) for service, earlier in updated):
        return "nothing more is needed: it was rolled back, and this issue ends once enough requests succeed"
    deploys = _deploys(view, stack)
    if any(deploy.id == release.id and deploy.run is not None and deploy.run.pruned for deploy in deploys):
        return "deploy the earlier Compose file again, since a rollback does not bring back the services it removed"
    last = next(reversed(deploys), None)
    is_current = all(service.spec_version == earlier + 1 for service, earlier in updated)
    if is_current and last is not None and last.id == release.id and not last.is_undone:
        return f"run `swarmpy stack rollback {stack}`"
    commands = sorted(f"`swarmpy service rollback --to {earlier} {service.name}`" for service, earlier in updated)
    more = f", and roll back {len(commands) - _MAX_COMMANDS} more" if len(commands) > _MAX_COMMANDS else ""
    return f"run {' and '.join(commands[:_MAX_COMMANDS])}{more}"


def _has_version(view: StoreView, service: Service, number: int) -> bool:
    """Return whether a service has the spec of an earlier version again."""
    kept = view.get(SERVICE_HISTORY, version_id(service.id, number))
    return kept is not None and service.spec_version > number + 1 and kept.spec == service.spec


def _deploys(view: StoreView, stack: str) -> list[StackDeploy]:
    """Return the deploys that changed a service of the stack, oldest first."""
    deploys = view.find(STACK_DEPLOYS, "stack", stack) if stack else ()
    changing = (deploy for deploy in deploys if any(row.is_changed for row in deploy.services))
    return sorted(changing, key=lambda deploy: deploy.number)


def _version_time(view: StoreView, service: Service) -> float:
    version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    return service.updated_at if version is None else version.created_at
