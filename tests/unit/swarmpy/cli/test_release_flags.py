"""The flags of the release policy, and the validation of what they produce."""

import math

import click
import pytest
from msgspec.structs import replace

from swarmpy.cli.flags.field_mapping import flag_for_field
from swarmpy.cli.service.flags import UPDATE_FLAGS
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import ModeKind
from swarmpy.model.validate import validate_service
from tests.unit.swarmpy.cli.test_route_flags import WEB, updated


def problems(spec):
    flags = [flag.name for flag in UPDATE_FLAGS]
    return [f"--{flag_for_field(path, flags)}: {message}" for path, message in validate_service(spec)]


@pytest.mark.parametrize(
    ("lines", "policy"),
    [
        (["--update-canary 10%", "--update-canary 2"], RolloutPolicy(canary_tasks=2)),
        (["--update-canary 2", "--update-canary all"], RolloutPolicy(canary_ratio=1.0)),
        (["--update-max-errors 0.7%", "--replicas 3"], RolloutPolicy(max_error_ratio=0.007)),
        (["--update-canary 1 --update-promote 5m", "--update-promote manual"], RolloutPolicy(canary_tasks=1)),
        (
            ["--update-canary 1 --update-promote 5m --update-canary-weight 5%", "--update-canary none"],
            DEFAULT_ROLLOUT_POLICY,
        ),
        (["--before-update a --before-update-timeout 1m", "--before-update ''"], DEFAULT_ROLLOUT_POLICY),
        (
            ["--before-update a --before-update-timeout 1m", "--before-update 'b \"c d\"'"],
            RolloutPolicy(before_update=UpdateHook(("b", "c d"), 60.0)),
        ),
    ],
)
def test_each_update_changes_only_the_given_settings(lines, policy):
    assert updated(*lines).release == policy


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("--update-canary some", "a number of tasks, a share"),
        ("--update-canary 150%", "at most 100%"),
        ("--update-max-errors 2", "with a percent sign"),
        ("--update-max-errors nan%", "with a percent sign"),
        ("--update-max-errors 0%", "above 0% and below 100%, or none"),
        ("--update-canary-weight 0%", "or auto"),
        ("--update-promote 0s", "longer than 0s, or manual"),
        ("--update-promote auto", "or manual"),
        ("--before-update-timeout 1m", "requires --before-update"),
    ],
)
def test_invalid_values_are_usage_errors(line, words):
    with pytest.raises(click.UsageError, match=words):
        updated(line)


@pytest.mark.parametrize(
    ("line", "start"),
    [
        ("--update-canary 1 --publish-add 80:80,mode=host", "--update-canary: port 80 is published in host mode"),
        ("--update-canary all --mount-add source=data,target=/d", "--update-canary: a canary runs beside the old"),
        ("--update-canary 1 --mount-add type=bind,source=/d,target=/d", "--update-canary: a canary runs beside"),
        (
            "--update-canary 1 --mount-add source=d{{.Task.Slot}},target=/d,volume-driver=ebs",
            "--update-canary: a canary runs in the slot of an old task",
        ),
        ("--update-max-errors 2% --publish-add 80:80", "--update-max-errors: requests are counted only"),
        ("--update-max-latency 1s", "--update-max-latency: requests are counted only"),
        ("--update-max-errors 2% --expose-add 80/http --network-add back", "--update-max-errors: port 80 is only"),
        ("--update-max-errors 2% --expose-add 80/http --endpoint-mode dnsrr", "--update-max-errors: port 80 is only"),
        ("--update-promote 5m", "--update-promote: applies only to a canary"),
        ("--update-canary-weight 5%", "--update-canary-weight: applies only to a canary"),
        ("--update-canary 1 --update-canary-weight 5% --endpoint-mode dnsrr", "--update-canary-weight: with endpoint"),
        ("--before-update a --before-update-timeout 0s", "--before-update-timeout: must be longer than 0s"),
    ],
)
def test_a_policy_that_cannot_work_is_refused_at_its_flag(line, start):
    (problem,) = problems(updated(line))
    assert problem.startswith(start)


@pytest.mark.parametrize("flag", ["--update-canary 1", "--update-deadline 1m", "--before-update a"])
def test_jobs_have_no_release_policy(flag):
    (problem,) = problems(replace(updated(flag), mode=ServiceMode(kind=ModeKind.GLOBAL_JOB)))
    assert problem.startswith(f"{flag.split()[0]}: a job has no rolling update")


@pytest.mark.parametrize(
    "line",
    [
        "--update-canary 1 --mount-add source=data,target=/d,readonly --mount-add type=tmpfs,target=/t",
        "--update-canary 1 --mount-add source=data,target=/d,volume-opt=type=nfs,volume-opt=device=:/data",
        "--update-max-errors 2% --publish-add 80:80/http",
        "--update-max-latency 1s --route-add a.test:80",
    ],
)
def test_the_suggested_alternatives_are_accepted(line):
    assert problems(updated(line)) == []


@pytest.mark.parametrize("value", [-1.0, math.nan, math.inf])
@pytest.mark.parametrize("field", ["deadline_s", "canary_ratio", "canary_weight", "promote_after_s", "max_error_ratio"])
def test_numbers_from_api_clients_are_checked(field, value):
    spec = replace(WEB, release=RolloutPolicy(**{"canary_ratio": 0.5, field: value}))
    assert validate_service(spec)[0].path == f"release.{field}"
