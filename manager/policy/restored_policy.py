"""The spec that an undo restores, and the warnings about it. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.manager.policy.quotes import read_secret
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SECRETS, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.restrictions import describe_undo, keep_restrictions
from swarmpy.model.spec.payloads import file_references, split_payload_id, with_secret_versions
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, ServiceSpec
from swarmpy.model.validate.rollout import check_rollout_policy
from swarmpy.model.workload.route_claims import claims_of_others, without_conflicting_routes
from swarmpy.model.workload.service import Service


def automatic_rollback_spec(view: StoreView, service: Service, before: ServiceSpec) -> tuple[ServiceSpec, list[str]]:
    """Return the spec that an abort or an automatic rollback restores, and notes for the user.

    A rollback must not fail, so any route that another service has claimed in the meantime is left out.
    """
    before, note = keep_safeguards(before, service.spec.release)
    notes = [note] if note else []
    if routes := before.routes:
        before = without_conflicting_routes(before, claims_of_others(view.all(SERVICES), service.id))
        if omitted := sorted(route.address for route in set(routes) - set(before.routes)):
            more = f" and {len(omitted) - 1} more" if len(omitted) > 1 else ""
            notes.append(f"route {omitted[0]}{more} not restored: another service now uses the host")
    restored = keep_restrictions(service.spec, before)
    return restored, [*notes, *undo_warnings(view, service.spec, before, restored)]


def undo_warnings(view: StoreView, present: ServiceSpec, earlier: ServiceSpec, restored: ServiceSpec) -> Iterator[str]:
    """Yield warnings about restoring `earlier`: changes that affect clients, and outdated secrets or configs."""
    yield from describe_undo(present, earlier, restored)
    for noun, reference in file_references(earlier.task.container):
        if not reference.archive_part and is_outdated(view, reference):  # the old version may hold a revoked password
            number = split_payload_id(reference.payload)[1]
            yield f"the tasks get version {number} of {noun} {reference.source}, which is not its latest"


def with_rotations_since(view: StoreView, spec: ServiceSpec, revision: int) -> ServiceSpec:
    """Return a spec with the latest version of each of its secrets that has changed after a store revision."""
    rows = (view.get(SECRETS, split_payload_id(secret.payload)[0]) for secret in spec.task.container.secrets)
    latest = (
        FileReference(row.name, payload=row.payload, is_template=bool(row.spec.template_driver))
        for row in rows
        if row is not None and row.version > revision
    )
    return with_secret_versions(spec, latest)


def newest_payload(view: StoreView, reference: FileReference) -> str:
    """Return the latest data version of a referenced secret or config; empty if it was removed."""
    object_id = split_payload_id(reference.payload)[0]
    row = view.get(SECRETS, object_id) or view.get(CONFIGS, object_id)
    return "" if row is None else row.payload


def is_outdated(view: StoreView, reference: FileReference) -> bool:
    """Return whether a secret or config has a later version than the referenced one, with different data."""
    object_id = split_payload_id(reference.payload)[0]
    row = view.get(SECRETS, object_id) or view.get(CONFIGS, object_id)
    if row is None or row.payload == reference.payload:
        return False
    has_same_data = read_payload(view, reference.payload) == read_payload(view, row.payload)
    return not has_same_data or reference.is_template != bool(row.spec.template_driver)


def read_payload(view: StoreView, payload: str) -> bytes | None:
    """Return the data of a version of a secret or config, or None if it is not stored."""
    if (config := view.get(CONFIGS, split_payload_id(payload)[0])) is None:
        return read_secret(view, payload)
    former = view.get(PAYLOADS, payload)
    return config.spec.data if config.payload == payload else None if former is None else former.data


def keep_safeguards(before: ServiceSpec, failed: RolloutPolicy) -> tuple[ServiceSpec, str]:
    """Return the spec to restore, and a note on the settings of the failed update that it lacks, if any.

    The canary, limits and deadline that the update set are kept, so that they protect the next attempt too. The
    update's before-update hook is dropped. Keeping it would run the update's command with the image and privileges of a
    spec that someone else may have written.
    """
    earlier = before.release
    policy = replace(
        failed if failed.has_canary else earlier,
        deadline_s=failed.deadline_s or earlier.deadline_s,
        max_error_ratio=failed.max_error_ratio or earlier.max_error_ratio,
        max_latency_s=failed.max_latency_s or earlier.max_latency_s,
        before_update=earlier.before_update,
    )
    spec, notes = replace(before, release=policy), []
    if policy != earlier and any(check_rollout_policy(spec)):
        spec = before
        notes.append("the update's canary and limits were not kept, because the restored version cannot have them")
    if failed.before_update not in (None, earlier.before_update):
        is_in_stack = STACK_LABEL in before.labels
        remedy = "the next deploy sets it again" if is_in_stack else "give --before-update again with the next one"
        notes.append(f"the update's before-update command was not kept: {remedy}")
    return spec, "; ".join(notes)
