"""Deploys that bring files, which all services share, and the rule that files stay with the image of their deploy."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import PAYLOADS, SECRETS
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, ServiceSpec
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import ADMIN, STACK, Model

FILES = "shop_files.1"


async def with_files(cluster: SimulatedCluster, model: Model, spec: ServiceSpec) -> ServiceSpec:
    """Upload new files with each new image, as `stack deploy` does."""
    container = spec.task.container
    if container.image in model.payloads:
        return spec
    files = to_proto(SecretSpec(name=FILES, labels={STACK_LABEL: STACK}, data=container.image.encode()))
    if cluster.store.view().count(SECRETS, "name", FILES):
        response = await cluster.call(ADMIN, "UpdateSecret", ref=FILES, spec=files)
    else:
        response = await cluster.call(ADMIN, "CreateSecret", spec=files)
    part = FileReference(FILES, "/app", payload=from_proto(response.secret, Secret).payload, archive_part=1)
    model.payloads[container.image] = [part.payload]
    return replace(spec, task=replace(spec.task, container=replace(container, secrets=(container.secrets[0], part))))


def check_files(cluster: SimulatedCluster, model: Model) -> None:
    view = cluster.store.view()
    stored = {one.payload for one in view.all(SECRETS)} | {one.id for one in view.all(PAYLOADS)}
    for name in model.services:
        container = cluster.service(name).spec.task.container
        payloads = [one.payload for one in container.secrets if one.archive_part]
        assert payloads == model.payloads[container.image], f"rule 1: {name} has the files of another deploy"
        assert stored.issuperset(payloads), f"rule 1: the files of {name} were deleted"
