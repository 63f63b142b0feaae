"""A chain of services that share volumes, the operations on them, and rule 8: they run on one node.

Rule 2 covers the readers too: one that starts on a node before its writer does is reported as having left data behind.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, TASKS
from swarmpy.model import colocation
from swarmpy.model.node import Node
from swarmpy.model.shared_volumes import GROUP_LABEL
from swarmpy.model.spec import Mount, ServiceMode, ServiceSpec
from swarmpy.model.states import Availability, Defaults, MountType, UpdateOrder
from swarmpy.rpc.convert import to_proto
from tests.sim.production import model as shop
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR
from tests.sim.production.operations import Operations
from tests.support.store import put

APP, NGINX, CERTBOT = SHARERS = ("shop_app", "shop_nginx", "shop_certbot")
MEDIA, CERTS = "shop_media", "shop_certs"
_VOLUMES = {APP: (MEDIA,), NGINX: (MEDIA, CERTS), CERTBOT: (CERTS,)}


def sharer_spec(name: str) -> ServiceSpec:
    """Return a service as a deploy would send it. nginx reads what the other two write."""
    spec = shop.initial_spec(DATABASE)
    mounts = tuple(Mount(MountType.VOLUME, volume, f"/{volume}", read_only=name == NGINX) for volume in _VOLUMES[name])
    return replace(
        spec,
        name=name,
        labels=spec.labels | {GROUP_LABEL: f"{CERTS},{MEDIA}"},
        task=replace(spec.task, container=replace(spec.task.container, mounts=mounts)),
        mode=ServiceMode(replicas=1 if name == CERTBOT else 2),
    )


class SharingOperations(Operations):
    async def create_stack(self) -> None:
        await super().create_stack()
        await self.create_sharers()

    async def create_sharers(self) -> None:
        (cluster,) = self.cluster.store.view().all(CLUSTERS)
        await put(self.cluster.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
        for name in self.rng.sample(SHARERS, len(SHARERS)):
            await self._call(ADMIN, "CreateService", spec=to_proto(sharer_spec(name)))
            await self.cluster.wait(self.rng.choice([0, 3]))
        await self.cluster.wait(5)

    async def deploy_sharer(self) -> None:
        spec = self.cluster.service(self.rng.choice(SHARERS)).spec
        container = replace(spec.task.container, image=shop.image(next(self._numbers), crashes=self.rng.random() < 0.2))
        update = replace(spec.update, order=self.rng.choice(list(UpdateOrder)))
        await self._deploy(ADMIN, replace(spec, task=replace(spec.task, container=container), update=update))

    async def scale_sharer(self) -> None:
        spec = self.cluster.service(self.rng.choice([APP, NGINX])).spec
        await self._update(OPERATOR, replace(spec, mode=replace(spec.mode, replicas=self.rng.randint(1, 3))))

    async def drain_to_the_end(self) -> None:
        """Drain a node, or return one to service. A drain that is undone halfway would leave some sharers there."""
        if all(node is not None and node.spec.availability is not Availability.DRAIN for node in self._nodes()):
            await self.drain()

    async def acknowledge_each(self) -> None:
        """Acknowledge the data left behind. Each call may free the group to move, and to leave data behind again."""
        for name in sorted(self.model.left_behind):
            self.model.left_behind.remove(name)
            assert await self._call(OPERATOR, "AcknowledgeData", ref=name), "rule 7: the advice cannot be followed"

    def check_one_node(self) -> None:
        """Check rule 8. Tasks on a node that is down or drained are about to be replaced."""
        names = {node.name for node in colocation.available_nodes(filter(None, self._nodes()))}
        assert len(names) <= 1, f"rule 8: the services that share volumes run on {sorted(names)}"

    def _nodes(self) -> list[Node | None]:
        """Return the nodes of the sharers' wanted tasks; None for a task that has none yet."""
        services = (self.cluster.service(name) for name in SHARERS)
        tasks = (task for one in services for task in self.cluster.store.view().find(TASKS, "service_id", one.id))
        return [self.cluster.node(task.node_id) for task in tasks if task.is_wanted]


SHARING_OPERATIONS = {
    SharingOperations.deploy_sharer: 5,
    SharingOperations.scale_sharer: 3,
    Operations.move_volume: 4,
    SharingOperations.drain_to_the_end: 3,
    Operations.reboot: 1,
    SharingOperations.acknowledge_each: 2,
    Operations.lose_node: 3,
    Operations.change_leader: 2,
    Operations.wait: 5,
}
