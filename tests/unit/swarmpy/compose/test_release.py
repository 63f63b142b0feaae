"""Release policies in stack files."""

from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.compose.files.include import with_included
from swarmpy.compose.files.merge import merge
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError
from swarmpy.model.spec.rollout import UpdateHook


def spec(*files):
    documents = [parse(f"services: {{web: {{image: app, {keys}}}}}", "compose.yaml") for keys in files]
    return convert(merge(*documents), "s", directory=Path(), environ={}).services[0].spec


@pytest.mark.parametrize("keys", ["x-pre_deploy: %s", "x-swarmpy: {before_update: %s}"])
def test_an_override_file_replaces_the_hooks_command(keys):
    merged = spec(keys % "{command: [seed, all], timeout: 1m}", keys % "{command: [migrate]}")
    assert merged.release.before_update == UpdateHook(("migrate",), 60.0)


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        (
            "x-swarmpy: {update: {canary: x, promote: 1m}}",
            r"^compose.yaml:1: services.web.x-swarmpy.update.canary: use",
        ),
        ("x-swarmpy: {update: {canry: 1}}", "did you mean canary"),
        ("x-swarmpy: {update: {max_errors: 2%}}", "x-swarmpy.update.max_errors: requests are counted only"),
        ("x-swarmpy: {update: {canary: 1}}, deploy: {mode: global-job}", "x-swarmpy.update.canary: a job has no"),
        ("x-pre_deploy: {timeout: 1m}", "x-pre_deploy.command: is missing"),
        ("x-pre_deploy: {command: a, timeout: 0s}", "x-pre_deploy.timeout: must be longer"),
        ("x-pre_deploy: {command: a, user: root}", "x-pre_deploy.user is not supported"),
        ("x-pre_deploy: {command: a}, x-swarmpy: {before_update: {command: b}}", "remove one"),
        ("pre_start: [{command: a}], x-pre_deploy: {command: b}", "pre_start: repeats x-pre_deploy: remove one"),
        ("pre_start: [{command: a}, {command: b}]", "pre_start: only one step is supported"),
        ("pre_start: {command: a}", "pre_start: must be a list"),
        ("pre_start: [migrate]", "pre_start: must be a list"),
        ("pre_start: [{}]", "pre_start: must be a list"),
        ("pre_start: [{command: []}]", r"pre_start\[0\].command: is missing"),
        ("pre_start: [{command: a, image: b}]", "image: is not supported.*service_completed_successfully"),
        ("pre_start: [{command: a, volumes: [b]}]", "volumes: is not supported"),
        ("pre_start: [{command: a, user: 0}]", "user: is not supported"),
        ("pre_start: [{command: a, per_replica: true}]", "per_replica: is not supported"),
    ],
)
def test_errors_name_the_key(keys, words):
    with pytest.raises(SwarmError, match=words):
        spec(keys)


def test_the_plan_shows_settings_as_the_file_has_them():
    old = spec("x-swarmpy: {update: {canary: 1}}")
    new = spec("x-swarmpy: {update: {canary: all, promote: 90s}, before_update: {command: migrate up}}")
    assert list(map(str, diff_specs(old, new, {}))) == [
        "x-swarmpy.before_update.command: (none) -> migrate up",
        "x-swarmpy.before_update.timeout: (none) -> 5m0s",
        "x-swarmpy.update.canary: 1 -> all",
        "x-swarmpy.update.promote: (none) -> 1m30s",
    ]
    assert not replaces_tasks(old, new)


def test_a_pre_start_command_is_the_hook():
    found = spec("pre_start: [{command: migrate up, per_replica: false}], pull_refresh_after: 1h")
    assert found.release.before_update == UpdateHook(("migrate", "up"))
    assert spec("pre_start: []").release.before_update is None


@pytest.mark.parametrize("combine", [merge, with_included])
def test_top_level_jobs_are_refused_with_their_equivalent(combine):
    files = parse("services: {web: {image: app}}", "compose.yaml"), parse("jobs: {mail: {image: app}}", "jobs.yaml")
    with pytest.raises(SwarmError, match=r"jobs.yaml:1: jobs is not supported.*replicated-job"):
        convert(combine(*files), "s", directory=Path(), environ={})
