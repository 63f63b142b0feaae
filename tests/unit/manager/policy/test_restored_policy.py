"""The release policy that a service has after an abort or an automatic rollback."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.policy.restored_policy import keep_safeguards
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ServiceSpec

WEB = ServiceSpec(name="web", routes=(RouteSpec(host="a.test", port=80),))
GUARDED = RolloutPolicy(canary_tasks=1, promote_after_s=60.0, max_error_ratio=0.02, deadline_s=30.0)


@pytest.mark.parametrize(
    ("before", "failed", "kept"),
    [
        (RolloutPolicy(), GUARDED, GUARDED),
        (GUARDED, RolloutPolicy(), GUARDED),
        (GUARDED, RolloutPolicy(canary_ratio=1.0), RolloutPolicy(30.0, canary_ratio=1.0, max_error_ratio=0.02)),
    ],
)
def test_safeguards_are_added_or_changed_but_never_removed(before, failed, kept):
    assert keep_safeguards(replace(WEB, release=before), failed) == (replace(WEB, release=kept), "")


def test_a_hook_is_not_carried_over():
    spec, note = keep_safeguards(WEB, RolloutPolicy(before_update=UpdateHook(command=("migrate",))))
    assert (spec, "--before-update" in note) == (WEB, True)


def test_safeguards_that_the_earlier_spec_cannot_have_are_reported():
    unrouted = replace(WEB, routes=())
    spec, note = keep_safeguards(unrouted, GUARDED)
    assert (spec, "not kept" in note) == (unrouted, True)
