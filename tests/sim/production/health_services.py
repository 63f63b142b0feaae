"""The services of the health seeds: one of each kind that a failed check treats differently."""

from __future__ import annotations

import random

from msgspec.structs import replace

from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    Mount,
    OmittedSettings,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import ModeKind, MountType, RestartCondition
from tests.sim.production.checked_worker import HEALTH_COMMAND, READINESS_COMMAND
from tests.sim.production.model import image

WEB, AGENT, GATED, FRAGILE = "web", "agent", "gated", "fragile"
UPLOADS, DATABASE, MEMBERS, LEGACY = "uploads", "db", "members", "legacy"
OVERLAPPING = (WEB, AGENT, GATED)
WITH_DATA = (UPLOADS, DATABASE, MEMBERS)
NEVER_KILLED = (DATABASE, FRAGILE)
WITH_LAST_RESORT = (WEB, AGENT, *NEVER_KILLED)
CHECK = Healthcheck(test=("CMD", *HEALTH_COMMAND), interval_s=5.0, timeout_s=5.0, retries=3)
DEADLINE_S = 60.0
"""The update deadline of the services with data."""


def health_specs(rng: random.Random) -> list[ServiceSpec]:
    limited = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2)
    gated, database = _spec(GATED, rng.randint(1, 2)), _spec(DATABASE, volume="data")
    return [
        _spec(WEB, rng.randint(1, 3), restart=rng.choice([limited, RestartPolicy()])),
        replace(_spec(AGENT), mode=ServiceMode(kind=ModeKind.GLOBAL)),
        with_container(gated, readiness=Healthcheck(test=("CMD", *READINESS_COMMAND))),
        _spec(FRAGILE, rng.randint(1, 2), restart=RestartPolicy(condition=RestartCondition.NONE)),
        _spec(UPLOADS, volume="uploads", restart=limited),
        with_container(database, image="postgres:15-8000"),
        _spec(MEMBERS, 3, volume="member{{.Task.Slot}}"),
        replace(_spec(LEGACY), kill_unhealthy=True),
    ]


def with_container(spec: ServiceSpec, **fields) -> ServiceSpec:
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, **fields)))


def _spec(name: str, replicas: int = 1, *, volume: str = "", **fields) -> ServiceSpec:
    mounts = (Mount(type=MountType.VOLUME, source=volume, target="/data"),) if volume else ()
    return ServiceSpec(
        name=name,
        task=TaskSpec(container=ContainerSpec(image=image(0), healthcheck=CHECK, mounts=mounts), **fields),
        mode=ServiceMode(replicas=replicas),
        routes=(RouteSpec(f"{name}.example", 8000, tls=TlsMode.INTERNAL),),
        release=RolloutPolicy(deadline_s=DEADLINE_S if volume else 0.0),
        omitted=OmittedSettings(),
    )
