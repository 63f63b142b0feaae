"""The base of the classes of operations: how they call the API, and how they are chosen."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable

from swarmpy.client.tracker import ProgressTracker
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production.cluster import MANAGER, SimulatedCluster
from tests.sim.production.model import DEPLOYER, WEB, LiveSettings, Model

REFUSALS = (Code.FAILED_PRECONDITION, Code.NOT_FOUND, Code.PERMISSION_DENIED)
_SLOW_METHODS = ("Restores/RestoreVolumes", "SwarmImages/CommitUpload")


def operation(weight: float):
    """Mark a method as an operation that seeds choose with this weight."""

    def mark(method):
        method.weight = weight
        return method

    return mark


class Actor:
    def __init__(self, cluster: SimulatedCluster, model: Model, rng: random.Random) -> None:
        self.cluster, self.model, self.rng = cluster, model, rng

    def operations(self) -> dict[Callable[[], Awaitable[None]], float]:
        """Return the operations of this very class, with their weights."""
        methods = vars(type(self)).items()
        return {getattr(self, name): method.weight for name, method in methods if hasattr(method, "weight")}

    async def step(self) -> None:
        """Run one of this class's operations."""
        weights = self.operations()
        await self.rng.choices(list(weights), list(weights.values()))[0]()

    async def _call(self, caller: Principal, method: str, *, may_refuse: object = False, **fields):
        """Return the response, or None if the call was refused. That breaks rule 14 unless `may_refuse` is true."""
        specs, model = self._specs(), self.model
        named = {key: value for key, value in fields.items() if isinstance(value, str) or key in ("refs", "volumes")}
        try:
            call = self.cluster.call(caller, method, **fields)
            response = await (self.cluster.during(call) if method in _SLOW_METHODS else call)
        except SwarmError as error:
            model.log.append(f"{caller.user}: {method} {named} refused: {error.message}")
            assert may_refuse and error.code in REFUSALS, f"rule 14: {method} was refused: {error.message}"
            assert method in _SLOW_METHODS or self._specs() == specs, "rule 4: a refusal changed a service"
            return None
        warnings = list(getattr(response, "warnings", ()))
        # What moves a deployer's tasks is a constraint that we add, so no warning will do.
        if caller.user != DEPLOYER.user:
            model.excused.update(name for name in model.data_nodes if any(name in one for one in warnings))
        subject = named
        if hasattr(response, "service"):
            service = from_proto(response.service, Service)
            subject = f"{service.name} v{service.spec_version} {service.spec.task.container.image}"
            subject += f" {LiveSettings.of(service.spec)}" if service.name == WEB else ""
            model.waits[service.name] = ProgressTracker(service)
        model.log.append(f"{caller.user}: {method} {subject} {warnings or ''}")
        return response

    async def _update(self, caller: Principal, spec: ServiceSpec, **fields):
        old = self.cluster.service(spec.name)
        fields |= {"service_id": old.id, "version": old.version, "spec": to_proto(spec), "skip_backup": True}
        return await self._call(caller, "UpdateService", may_refuse=self._is_barred(caller, spec.name), **fields)

    def _is_barred(self, caller: Principal, *services: str) -> bool:
        """A deployer may not run tasks on a manager, nor part them from data that is there or on its way there."""
        volumes = (volume for name in services for volume in self.model.volumes_of(self.cluster, name))
        incoming = (one.volumes for one in self.cluster.transfers() if one.node_id == MANAGER and not one.error)
        on_manager = set(self.cluster.workers[MANAGER].volumes).union(*incoming)
        has_data = (one in on_manager or self.model.lineage.newest[one].node == MANAGER for one in volumes)
        return caller.user == DEPLOYER.user and any(has_data)

    def _specs(self) -> list[ServiceSpec]:
        return [service.spec for service in self.cluster.store.view().all(SERVICES)]
