"""The four values of `deploy.mode`, and job schedules."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Schedule, ServiceMode
from swarmpy.model.states import ConcurrencyPolicy, ModeKind

JOB = ModeKind.REPLICATED_JOB


def mode_of(deploy: str, extension: str = "{}") -> ServiceMode:
    text = f"services:\n  web:\n    image: app\n    deploy: {deploy}\n    x-swarmpy: {extension}\n"
    document = parse(text, "compose.yaml")
    (service,) = convert(document, "shop", directory=Path(), environ={}).services
    return service.spec.mode


@pytest.mark.parametrize(
    ("deploy", "extension", "mode"),
    [
        ("{replicas: 3}", "{}", ServiceMode(replicas=3)),
        ("{mode: global}", "{}", ServiceMode(kind=ModeKind.GLOBAL)),
        ("{mode: replicated-job}", "{}", ServiceMode(kind=JOB, total_completions=1)),
        (
            "{mode: replicated-job, replicas: 9}",
            "{max_concurrent: 2}",
            ServiceMode(kind=JOB, total_completions=9, max_concurrent=2),
        ),
        (
            "{mode: global-job}",
            '{schedule: "*/5 * * * *"}',
            ServiceMode(kind=ModeKind.GLOBAL_JOB, schedule=Schedule(cron="*/5 * * * *")),
        ),
        (
            "{mode: replicated-job}",
            '{schedule: {cron: "@daily", timezone: Europe/Berlin, concurrency: replace, history_limit: 2}}',
            ServiceMode(
                kind=JOB,
                total_completions=1,
                schedule=Schedule(
                    cron="@daily", timezone="Europe/Berlin", concurrency=ConcurrencyPolicy.REPLACE, history=2
                ),
            ),
        ),
    ],
)
def test_mode_keys_are_parsed(deploy: str, extension: str, mode: ServiceMode) -> None:
    assert mode_of(deploy, extension) == mode


def test_completion_dependency_becomes_a_job() -> None:
    """Compose has no word for it: its services end, and nobody starts them again."""
    document = parse(
        """
x-common: &common {image: app, deploy: {mode: replicated, replicas: 2, update_config: {order: start-first}}}
services:
  web: {<<: *common, depends_on: {migrate: {condition: service_completed_successfully}, gone: {required: false}}}
  migrate: {<<: *common, restart: "no"}
""",
        "compose.yaml",
    )
    found = convert(document, "shop", directory=Path(), environ={})
    modes = {service.short: service.spec.mode for service in found.services}
    assert modes == {"migrate": ServiceMode(kind=JOB, total_completions=2), "web": ServiceMode(replicas=2)}
    assert found.remarks == ("compose.yaml:4: services.web.depends_on ignores gone: there is no such service",)


@pytest.mark.parametrize(
    ("deploy", "extension", "fault"),
    [
        ("{mode: global, replicas: 3}", "{}", "services.web.deploy.replicas"),
        ("{mode: global}", "{max_concurrent: 2}", "services.web.x-swarmpy.max_concurrent"),
        ("{replicas: 3}", '{schedule: "@daily"}', "services.web.x-swarmpy.schedule"),
        ("{mode: global-job}", '{schedule: "0 0 30 2 *"}', "never runs"),
        ("{mode: global-job}", "{schedule: {timezone: UTC}}", "needs cron"),
        ("{mode: global-job}", '{schedule: {cron: "@daily", zone: UTC}}', "is not a schedule key"),
        ("{mode: global-job, update_config: {delay: 1s}}", "{}", "services.web.deploy.update_config"),
    ],
)
def test_keys_that_do_not_fit_the_mode_are_rejected(deploy: str, extension: str, fault: str) -> None:
    with pytest.raises(SwarmError) as raised:
        mode_of(deploy, extension)
    assert fault in raised.value.message
