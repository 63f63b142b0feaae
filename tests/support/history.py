"""A manager's API without control loops, for tests of history and rollbacks."""

from __future__ import annotations

from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.model import features
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    EndpointSpec,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import UpdateStatus
from swarmpy.rpc.convert import from_proto, to_proto
from tests.support.api import api
from tests.support.store import put

COMPLETED = UpdateStatus(state=UpdateState.COMPLETED, completed_at=1.0)


def spec(image, name="web", *, replicas=2, port=0, **container):
    return ServiceSpec(
        name=name,
        labels={STACK_LABEL: "shop"},
        task=TaskSpec(container=ContainerSpec(image=image, **container)),
        mode=ServiceMode(replicas=replicas),
        endpoint=EndpointSpec(ports=(PortSpec(target=80, published=port),) if port else ()),
    )


class Cluster:
    """The API of a cluster in which every rollout ends at once, with `status`."""

    def __init__(self, harness):
        self.api, self.view = harness, harness.store.view

    def get(self, name="web"):
        (service,) = self.view().find(SERVICES, "name", name)
        return service

    async def call(self, method, **fields):
        request = getattr(pb, f"{method}Request")(request_id=self.api.new_id(), **fields)
        return await getattr(self.api.servicer, method)(request, None)

    async def apply(self, *specs, deploy_id="", status=COMPLETED, auth=None, source=None):
        for one in specs:
            fields = {"spec": to_proto(one), "deploy_id": deploy_id, "auth": auth and to_proto(auth)}
            fields["source"] = source and to_proto(source)
            if self.view().count(SERVICES, "name", one.name):
                old = self.get(one.name)
                await self.call(
                    "UpdateService",
                    service_id=old.id,
                    version=old.version,
                    client_level=features.LEVEL,
                    **fields,
                )
            else:
                await self.call("CreateService", **fields)
            await put(self.api.store, SERVICES, replace(self.get(one.name), update_status=status))

    async def history(self):
        response = await self.api.servicer.GetServiceHistory(pb.GetServiceHistoryRequest(ref="web"), None)
        return [from_proto(entry, HistoryEntry) for entry in response.entries]

    async def roll_back(self, number):
        service = self.get()
        return await self.call(
            "RollbackService", service_id=service.id, version=service.version, to_spec_version=number
        )

    async def undo(self, *, force=False):
        response = await self.call("RollbackStack", stack="shop", force=force)
        return {step.name: step.skip_reason.partition(";")[0] for step in response.steps}

    async def reap_versions(self):
        current = f"{self.get().id}.{self.get().spec_version}"
        old = [version.id for version in self.view().all(SERVICE_VERSIONS) if version.id != current]
        await self.api.store.update_each(old, lambda tx, one: tx.delete(SERVICE_VERSIONS, one))


@asynccontextmanager
async def cluster():
    async with api() as harness:
        yield Cluster(harness)
