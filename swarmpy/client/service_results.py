"""Result types of service calls. They have their own module so that service commands need not import `results`."""

from __future__ import annotations

from swarmpy.errors import Problem
from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service


class ServiceStatus(Model, frozen=True):
    """A service's desired, running and ready task counts.

    `completed` counts the tasks of a job's latest run, and `restarts` the restarts of its replicas since they got their
    current version. `login_registries` are the registries for which credentials are stored with it.
    """

    desired: int = 0
    running: int = 0
    ready: int = 0
    completed: int = 0
    restarts: int = 0
    login_registries: tuple[str, ...] = ()


class ListedService(Model, frozen=True):
    service: Service
    status: ServiceStatus = ServiceStatus()


class ServiceWriteResult(Model, frozen=True):
    """A service after a mutation, with the manager's warnings."""

    service: Service
    warnings: tuple[str, ...] = ()


class Rebalanced(Model, frozen=True):
    """The result of a rebalance: the service with its started `moves`. If there are none, `note` explains why."""

    service: Service
    note: str = ""


class SpecCheck(Model, frozen=True):
    """The result of a dry run: what is refused to `user` and, for a service, the spec that would be stored.

    `warnings` say what storing the spec would mean for the service's data. `conflicts` are the names, ports and routes
    that are taken, and other reasons for which the write would fail; they are reported only if nothing is refused.
    `data_image` is set for a new service that would find existing data: it is the exact image, with the same tag, that
    last ran on that data. `notes` need no action in most cases.
    """

    refusals: tuple[Problem, ...] = ()
    service: ServiceSpec | None = None
    user: str = ""
    warnings: tuple[str, ...] = ()
    conflicts: tuple[Problem, ...] = ()
    data_image: str = ""
    notes: tuple[str, ...] = ()
