"""The request for a stack's plan, and the managers' response; see `manager/api/plan/planner.py`."""

from __future__ import annotations

import enum
from typing import NamedTuple

from swarmpy.model.base import Model
from swarmpy.model.deploys.deploy_run import DesiredService, StackObject
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.sent_directories import SentDirectory


class PlanRequest(Model, frozen=True):
    """What a deploy would write, and the facts that only its client knows.

    Attributes:
        unchosen: the files' other services, if the user has chosen only some.
        networks: the networks to create.
        secrets, configs: those to create or update. Data that no rule reads is a stand-in, and without data only the
            labels change.
        external: the objects that the files expect to exist.
        unsent_images: the references of the images that the deploy has yet to build or upload.
        relative_paths: the bind mount sources that the files give as paths of the project.
        data_roots: the project directories in which the files name a data directory, such as `./media`.
        image_volumes: for each service to describe, the `VOLUME` paths of its image that no node has reported yet; None
            if they are unknown.
    """

    stack: str
    services: tuple[DesiredService, ...] = ()
    unchosen: tuple[ServiceSpec, ...] = ()
    prune: bool = False
    networks: tuple[NetworkSpec, ...] = ()
    secrets: tuple[SecretSpec, ...] = ()
    configs: tuple[ConfigSpec, ...] = ()
    external: tuple[StackObject, ...] = ()
    unsent_images: frozenset[str] = frozenset()
    relative_paths: frozenset[str] = frozenset()
    data_roots: frozenset[str] = frozenset()
    image_volumes: dict[str, tuple[str, ...] | None] = {}


class Severity(enum.IntEnum):
    DENIAL = 1  # more permissions would fix it
    ERROR = 2
    STRICT_WARNING = 3  # an error with `--strict`; its message continues a sentence that starts with the service
    WARNING = 4


class Finding(Model, frozen=True):
    """A problem with one object of a stack. `path` is a field of its spec, by which the client finds the line."""

    severity: Severity
    name: str
    message: str
    path: str = ""
    noun: str = "service"


class ServiceBehavior(NamedTuple):
    """What a service keeps, what happens if its node fails, and how it is updated."""

    data: str
    failover: str
    update: str


class PlannedService(Model, frozen=True):
    """A service as a deploy would leave it.

    Attributes:
        spec: the spec to submit, with the managers' restrictions and labels; None if it is the requested one.
        has_data: it writes to a mount, which may be one that the managers add.
        behavior: set if the request has the service in `image_volumes`, as are the next two.
        is_behavior_new: the behavior changes, or the service is new and the deploy adds data.
        warnings: those that a deploy reports when it changes the service.
        data_image: for a new service, the image with its tag that last ran on the data that it would mount.
    """

    spec: ServiceSpec | None = None
    sent_directories: tuple[SentDirectory, ...] = ()
    has_data: bool = False
    behavior: ServiceBehavior | None = None
    is_behavior_new: bool = False
    warnings: tuple[str, ...] = ()
    data_image: str = ""


class DryRunResult(Model, frozen=True):
    """The managers' plan for `user`. It has notes only if nothing is denied, and there is no error."""

    user: str
    findings: tuple[Finding, ...] = ()
    notes: tuple[str, ...] = ()
    services: dict[str, PlannedService] = {}
