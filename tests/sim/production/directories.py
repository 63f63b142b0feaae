"""Services with data in the nodes' directories and files, the operations on them, and rule 40.

Rule 40: no task starts away from its directory's data, and a service without such data leaves a lost node. Every node
has every path, so a task on the wrong node would start without an error. That also holds for another stack's reader,
and for a service whose constraint excludes the data's node.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    Mount,
    Placement,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import Availability, MountType
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER
from tests.sim.production.model import ADMIN, image
from tests.sim.production.rules import TaskObserver
from tests.sim.production.worker import LOCAL_DISK, Process

DATA, UPLOADS = f"{LOCAL_DISK}db", f"{LOCAL_DISK}uploads"
HELD = {"db": DATA, "app": UPLOADS, "cron": UPLOADS, "nginx": UPLOADS}
FREE = {"media": "/mnt/nfs/media", "clock": "/etc/localtime", "agent": "/var/run/docker.sock"}
NOTES = f"{LOCAL_DISK}notes.sqlite3"
_OTHER_STACKS = {"blog": NOTES, "export": NOTES}
"""Each of these roles is a stack of its own, and is never removed."""
_READERS = ("nginx", "export")
_SOURCES = HELD | FREE | _OTHER_STACKS
_LIMIT_S = 180


def _stack(role: str) -> str:
    return role if role in _OTHER_STACKS else "site"


class DirectoryObserver(TaskObserver):
    def started(self, process: Process) -> None:
        model = self._model
        for path in {DATA, UPLOADS, NOTES}.intersection(process.volumes):
            if (home := model.data_nodes.setdefault(path, process.node)) != process.node:
                model.violations.append(
                    f"rule 40: {process.version.name} started on {process.node}, but {path} is on {home}"
                )


class Directories(Actor):
    """Each service has a role, such as `db`, which it keeps when it is renamed."""

    async def start(self) -> None:
        self._names = {role: f"{_stack(role)}_{role}" for role in _SOURCES}
        await self._set_availability(MANAGER, Availability.DRAIN)  # the only manager cannot be lost
        await self._create(first := [role for role in _SOURCES if role != "export"])
        await self._await_serving(first)
        await self.cluster.wait(3)
        await self._create(["export"])
        await self._await_serving(_SOURCES)

    async def step(self) -> None:
        """Take a node away, run some operations, and bring the node back."""
        path = self.rng.choice([DATA, UPLOADS])
        node = self.rng.choice([self.model.data_nodes[path], self.cluster.serving(self._names["media"])[0].node])
        fault = self.rng.choice(["drain", "power cut", "partition"])
        self.model.log.append(f"-- {self.cluster.clock.now():.1f} {fault} of {node}")
        if fault == "drain":
            await self._set_availability(node, Availability.DRAIN)
        else:
            self.cluster.workers[node].disconnect(loses_power=fault == "power cut")
        for _ in range(3):
            await self.cluster.wait(self.rng.choice([0, 3, 20]))
            await super().step()
        await self._await_serving(FREE, away=node)
        if self.model.data_nodes[path] == node and self.rng.random() < 0.3:
            await self._abandon(path, node)
        self.cluster.workers[node].is_reachable = True
        await self._set_availability(node, Availability.ACTIVE)
        await self.cluster.wait(10)
        await self._await_serving(_SOURCES)

    @operation(3)
    async def deploy(self) -> None:
        await self._update(ADMIN, self._spec(self.rng.choice([*HELD, *_OTHER_STACKS])))

    @operation(1)
    async def add_misfit(self) -> None:
        spec, rule = self._spec("cron"), f"node.id!={self.model.data_nodes[UPLOADS]}"
        task = replace(spec.task, placement=Placement(constraints=(rule,)))
        await self._call(ADMIN, "CreateService", spec=to_proto(replace(spec, name="site_misfit", task=task)))
        await self.cluster.wait(10)
        await self._call(ADMIN, "RemoveService", ref="site_misfit")

    @operation(1)
    async def stop_and_start(self) -> None:
        spec = self.cluster.service(self._names[self.rng.choice(list(HELD))]).spec
        await self._update(ADMIN, replace(spec, mode=ServiceMode(replicas=0)))
        await self.cluster.wait(3)
        await self._update(ADMIN, spec)

    @operation(2)
    async def remove_and_create(self) -> None:
        roles = self.rng.sample(list(HELD), self.rng.choice([1, len(HELD)]))
        for role in roles:
            await self._call(ADMIN, "RemoveService", ref=self._names[role])
            if self.rng.random() < 0.5:
                self._names[role] = f"site_{role}{self.model.next_number()}"
        await self._create(roles)

    @operation(1)
    async def change_leader(self) -> None:
        self.model.log.append("a new leader")
        await self.cluster.elect_leader()

    async def _abandon(self, path: str, node: str) -> None:
        await self.cluster.wait(60)
        del self.model.data_nodes[path]
        roles = [role for role, source in HELD.items() if source == path]
        for role in roles:  # the first release normally covers the others
            await self._call(ADMIN, "ReleaseService", may_refuse=True, ref=self._names[role])
        await self._await_serving(roles, away=node)

    async def _create(self, roles: list[str]) -> None:
        for role in self.rng.sample(roles, len(roles)):
            await self.cluster.wait(self.rng.choice([0, 3]))
            await self._call(ADMIN, "CreateService", spec=to_proto(self._spec(role)))

    def _spec(self, role: str) -> ServiceSpec:
        """Return a service with a new image, as a deploy would send it."""
        mount = Mount(MountType.BIND, _SOURCES[role], f"/{role}", read_only=role in _READERS)
        return ServiceSpec(
            self._names[role],
            labels={STACK_LABEL: _stack(role)} | ({GROUP_LABEL: UPLOADS} if mount.source == UPLOADS else {}),
            task=TaskSpec(container=ContainerSpec(image=image(self.model.next_number()), mounts=(mount,))),
            mode=ServiceMode(replicas=self.rng.randint(1, 3) if role in ("app", *_READERS) else 1),
        )

    async def _set_availability(self, name: str, availability: Availability) -> None:
        node = self.cluster.node(name)
        spec = to_proto(replace(node.spec, availability=availability))
        await self._call(ADMIN, "UpdateNode", node_id=name, version=node.version, spec=spec)

    async def _await_serving(self, roles, away: str = "") -> None:
        def stopped() -> list[str]:
            names = (self._names[role] for role in roles)
            return [name for name in names if all(process.node == away for process in self.cluster.serving(name))]

        await self.cluster.wait_until(lambda: not stopped(), _LIMIT_S)
        assert not self.model.violations, self.model.violations[0]
        assert not stopped(), f"rule 40: {stopped()} do not run: {await self.cluster.issues()}"
