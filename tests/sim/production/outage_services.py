"""The services of the outage seeds: one of each kind that an outage treats differently."""

from __future__ import annotations

import random

from msgspec.structs import replace

from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    Mount,
    OmittedSettings,
    Placement,
    Resources,
    RestartPolicy,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import ModeKind, MountType, RestartCondition, UpdateOrder
from tests.sim.production.model import image

WEB, QUEUE, SCHEDULER, DATABASE, UPLOADS, AGENT = "web", "queue", "scheduler", "db", "uploads", "agent"
REPORT, MIGRATION, FRAGILE = "report", "migration", "fragile"
SHARE = "share"
"""The volume of `UPLOADS`, which is on a file server."""
STATELESS = (WEB, QUEUE)
JOBS = (REPORT, MIGRATION)
TASK_MEMORY_BYTES = 1 << 26
PORT = 8000


def slow_image(number: int) -> str:
    """Return an image whose tasks take a while to stop, so that a replacement which does not wait overlaps them."""
    return f"{image(number, PORT)}-slowstop"


def lasting_specs(rng: random.Random, workers: int) -> list[ServiceSpec]:
    """Return the services that exist throughout a seed."""
    replicas, max_replicas = rng.choice([(2, 0), (4, 0), (workers, 1), (workers + 1, 1)])
    web = _spec(WEB, placement=Placement(max_replicas=max_replicas))
    web = replace(web, mode=ServiceMode(replicas=replicas), routes=_routes(WEB))
    queue = _spec(QUEUE, restart=RestartPolicy(delay_s=rng.choice([None, 5.0])))
    order = rng.choice([UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST])
    queue = replace(queue, mode=ServiceMode(replicas=rng.randint(1, 3)), update=UpdateConfig(order=order), omitted=None)
    share = {"type": "nfs", "device": ":/uploads", "o": "addr=192.0.2.1"}
    return [
        web,
        queue,
        scheduler_spec(rng, 0),
        _spec(DATABASE, Mount(type=MountType.VOLUME, source="data", target="/data")),
        _spec(UPLOADS, Mount(type=MountType.VOLUME, source=SHARE, target="/data", driver_options=share)),
        replace(_spec(AGENT, reservations=Resources()), mode=ServiceMode(kind=ModeKind.GLOBAL)),
    ]


def scheduler_spec(rng: random.Random, number: int) -> ServiceSpec:
    """Return the service with `at_most_one`. With a route, the safe defaults would otherwise choose start-first."""
    spec = with_image(_spec(SCHEDULER), slow_image(number))
    return replace(spec, at_most_one=True, routes=rng.choice([(), _routes(SCHEDULER)]))


def fragile_spec(rng: random.Random) -> ServiceSpec:
    """Return a service whose restart policy gives up."""
    policies = [RestartPolicy(condition=RestartCondition.NONE), RestartPolicy(max_attempts=2)]
    return _spec(FRAGILE, restart=rng.choice(policies))


def job_spec(name: str, duration_s: int, nodes: str = "", *, at_most_one: bool = False) -> ServiceSpec:
    """Return a job. `REPORT` is due every minute, unless it still runs. `nodes` is a constraint."""
    spec = _spec(name, placement=Placement(constraints=(nodes,) if nodes else ()))
    container = ContainerSpec(image=image(0), command=("sleep", str(duration_s)))
    schedule = Schedule("* * * * *") if name == REPORT else None
    mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1, schedule=schedule)
    restart = RestartPolicy(condition=RestartCondition.ON_FAILURE)
    task = replace(spec.task, container=container, restart=restart)
    return replace(spec, task=task, mode=mode, omitted=None, at_most_one=at_most_one)


def with_image(spec: ServiceSpec, name: str) -> ServiceSpec:
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, image=name)))


def _spec(name: str, *mounts: Mount, **fields) -> ServiceSpec:
    container = ContainerSpec(image=slow_image(0), readiness=Healthcheck(test=("CMD", "check")), mounts=mounts)
    fields = {"reservations": Resources(memory_bytes=TASK_MEMORY_BYTES)} | fields
    return ServiceSpec(name=name, task=TaskSpec(container=container, **fields), omitted=OmittedSettings())


def _routes(name: str) -> tuple[RouteSpec, ...]:
    return (RouteSpec(f"{name}.example", PORT, tls=TlsMode.INTERNAL),)
