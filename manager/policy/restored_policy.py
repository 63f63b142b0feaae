"""The release policy that a service keeps when the managers roll an update back. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.release import ReleasePolicy
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.validate.release import check_release


def keep_safeguards(before: ServiceSpec, failed: ReleasePolicy) -> tuple[ServiceSpec, str]:
    """Return the spec to restore, and a note on the settings of the failed update that it lacks, if any.

    The canary, limits and deadline that the update set are kept, so that they protect the next attempt too. Its hook is
    not: that would run the update's command with the image and privileges of a spec that someone else may have written.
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
    if policy != earlier and any(check_release(spec)):
        spec = before
        notes.append("the update's canary and limits were not kept, because the restored version cannot have them")
    if failed.before_update not in (None, earlier.before_update):
        notes.append("the update's before-update command was not kept: give --before-update again with the next one")
    return spec, "; ".join(notes)
