"""A chain of services that share volumes, the operations on them, and rule 8: they run on one node.

Rule 2 covers the readers too: one that starts on a node before its writer does is reported as having left data behind.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, TASKS
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import Mount, ServiceMode, ServiceSpec
from swarmpy.model.states import Defaults, MountType, UpdateOrder
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL
from swarmpy.rpc.convert import to_proto
from tests.sim.production import model as shop
from tests.sim.production.actor import operation
from tests.sim.production.model import ADMIN, CERTS, DATABASE, MEDIA, OPERATOR
from tests.sim.production.operations import Operations
from tests.support.store import put

APP, NGINX, CERTBOT = SHARERS = ("shop_app", "shop_nginx", "shop_certbot")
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
    async def create_sharers(self, backup: BackupPolicy | None = None) -> None:
        self.model.services += SHARERS
        (cluster,) = self.cluster.store.view().all(CLUSTERS)
        await put(self.cluster.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
        for name in self.rng.sample(SHARERS, len(SHARERS)):
            spec = replace(sharer_spec(name), backup=None if name == NGINX else backup)
            await self._call(ADMIN, "CreateService", spec=to_proto(spec))
            await self.cluster.wait(self.rng.choice([0, 3]))
        await self.cluster.wait(5)

    @operation(3)
    async def deploy_sharer(self) -> None:
        spec = self.cluster.service(self.rng.choice(SHARERS)).spec
        container = replace(
            spec.task.container, image=shop.image(self.model.next_number(), crashes=self.rng.random() < 0.2)
        )
        update = replace(spec.update, order=self.rng.choice(list(UpdateOrder)))
        await self._deploy(ADMIN, replace(spec, task=replace(spec.task, container=container), update=update))

    @operation(2)
    async def scale_sharer(self) -> None:
        spec = self.cluster.service(self.rng.choice([APP, NGINX])).spec
        await self._update(OPERATOR, replace(spec, mode=replace(spec.mode, replicas=self.rng.randint(1, 3))))

    def check_one_node(self) -> None:
        """Check rule 8. Tasks on a node that is down or drained are about to be replaced."""
        names = {node.name for node in colocation.available_nodes(filter(None, self._nodes()))}
        assert len(names) <= 1, f"rule 8: the services that share volumes run on {sorted(names)}"

    def _nodes(self) -> list[Node | None]:
        """Return the nodes of the sharers' wanted tasks; None for a task that has none yet."""
        services = (self.cluster.service(name) for name in SHARERS)
        tasks = (task for one in services for task in self.cluster.store.view().find(TASKS, "service_id", one.id))
        return [self.cluster.node(task.node_id) for task in tasks if task.is_wanted]
