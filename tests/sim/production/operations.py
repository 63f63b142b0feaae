"""What users and faults do to the cluster. Each operation updates the model, and checks its own promises."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.client.convergence import Convergence
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.policy.volume_users import active_transfer
from swarmpy.manager.store.tables import SECRETS, SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.release import ReleasePolicy
from swarmpy.model.release_status import ReleaseAction
from swarmpy.model.secret import SecretSpec
from swarmpy.model.service import Service
from swarmpy.model.spec import STACK_LABEL, OmittedSettings, ServiceSpec, UpdateConfig
from swarmpy.model.states import Availability, Defaults, FailureAction, NodeState
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production import model as shop
from tests.sim.production.cluster import NODE_NAMES, SimulatedCluster
from tests.sim.production.deploys import Deploy
from tests.sim.production.model import ADMIN, DEPLOYER, OPERATOR, SERVICE_NAMES, WEB, LiveSettings, Model
from tests.sim.production.worker import is_bad, listening_port

REFUSALS = (Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED, Code.NOT_FOUND)


class Operations:
    def __init__(self, cluster: SimulatedCluster, model: Model, rng: random.Random) -> None:
        self.cluster, self.model, self.rng = cluster, model, rng
        self.log: list[str] = []
        self._numbers = itertools.count(1)
        self._building: Deploy | None = None
        self._is_overtaken = False

    async def create_stack(self) -> None:
        await self._call(ADMIN, "CreateSecret", spec=self._secret())
        for name in self.rng.sample(SERVICE_NAMES, len(SERVICE_NAMES)):
            await self._call(ADMIN, "CreateService", spec=to_proto(shop.initial_spec(name)))
        await self.cluster.wait(5)

    async def deploy(self) -> None:
        """Deploy a new image, which may crash, listen on another port, or come with a canary."""
        rng, spec = self.rng, self._service().spec
        port = listening_port(spec.task.container.image)
        if spec.name == WEB:
            policies = (ReleasePolicy(), ReleasePolicy(canary_tasks=1), ReleasePolicy(canary_ratio=1.0))
            spec, port = replace(spec, release=rng.choice(policies)), rng.choice([port, port, 8000, 9000])
        container = replace(
            spec.task.container, image=shop.image(next(self._numbers), port, crashes=rng.random() < 0.3)
        )
        update = replace(spec.update, failure_action=rng.choice([FailureAction.PAUSE, FailureAction.ROLLBACK]))
        spec = replace(spec, task=replace(spec.task, container=container), update=update)
        await self._deploy(
            rng.choice([ADMIN, DEPLOYER]), self.model.live.applied_to(spec) if spec.name == WEB else spec
        )

    async def deploy_without_settings(self) -> None:
        """Deploy an image of the web service that may fail only after it is ready, and leave the rest to the swarm."""
        spec = self.cluster.service(WEB).spec
        name = shop.image(next(self._numbers), listening_port(spec.task.container.image))
        container = replace(spec.task.container, image=name + self.rng.choice(["", "-latecrash", "-deaf"]))
        defaults = {"update": UpdateConfig(), "release": ReleasePolicy(), "omitted": OmittedSettings()}
        await self._deploy(ADMIN, replace(spec, task=replace(spec.task, container=container), **defaults))

    async def switch_defaults(self) -> None:
        before, cluster = self._specs(), get_cluster(self.cluster.store.view())
        spec = replace(cluster.spec, defaults=self.rng.choice([Defaults.SAFE, Defaults.SAFE, Defaults.DOCKER]))
        await self._call(ADMIN, "UpdateCluster", version=cluster.version, spec=to_proto(spec))
        assert self._specs() == before, "rule 1: switching the defaults changed a service"

    async def build_slowly(self) -> None:
        """Start a deploy or, if one is building, let it begin. It must lose if another has begun meanwhile."""
        if self._building is None:
            self._building, self._is_overtaken = await Deploy.start(self.cluster, DEPLOYER), False
            return
        deploy, self._building, is_refused = self._building, None, False
        try:
            await deploy.begin(*SERVICE_NAMES)
            await deploy.end()
        except SwarmError as error:
            if error.code is not Code.OUT_OF_SEQUENCE:
                raise
            is_refused = True
        assert is_refused == self._is_overtaken, "rule 1: the deploy that started later did not win"

    async def deploy_again(self) -> None:
        before = self._service()
        await self._deploy(ADMIN, before.spec)
        after = self.cluster.service(before.name)
        assert (after.spec_version, after.previous_spec) == (before.spec_version, before.previous_spec), (
            "rule 4: a deploy that changed nothing erased the way back"
        )

    async def change_route(self) -> None:
        live = self.model.live
        changes = {"hosts": live.hosts ^ {"www.example"}, "is_restricted": not live.is_restricted}
        changes["published"] = live.published ^ {self.rng.choice([shop.SITE_PORT, shop.METRICS_PORT])}
        name, value = self.rng.choice(list(changes.items()))
        await self._change_live(self.rng.choice([ADMIN, DEPLOYER]), live._replace(**{name: value}))

    async def scale(self) -> None:
        service, live = self.cluster.service(WEB), self.model.live._replace(replicas=self.rng.randint(1, 4))
        if await self._update(OPERATOR, replace(service.spec, mode=replace(service.spec.mode, replicas=live.replicas))):
            self.model.live = live

    async def rotate_secret(self) -> None:
        (secret,) = self.cluster.store.view().find(SECRETS, "name", shop.SECRET)
        caller = self.rng.choice([ADMIN, DEPLOYER])
        await self._call(caller, "UpdateSecret", ref=secret.id, version=secret.version, spec=self._secret())
        self.model.waits.clear()

    async def restart(self) -> None:
        await self._call(OPERATOR, "RestartService", ref=self._service().name)

    async def promote(self) -> None:
        await self._call(OPERATOR, "ControlUpdate", ref=WEB, action=ReleaseAction.PROMOTE)

    async def abort(self) -> None:
        before = self._service()
        if await self._call(OPERATOR, "ControlUpdate", ref=before.name, action=ReleaseAction.ABORT):
            await self.cluster.wait(0)
            after = self.cluster.service(before.name)
            assert after.spec_version > before.spec_version, f"rule 4: not aborted: {after.update_status.message}"
            self._check_undo(before, [after.update_status.note])

    async def roll_back(self) -> None:
        before = self._service()
        response = await self._call(
            OPERATOR, "UpdateService", service_id=before.id, version=before.version, rollback=True
        )
        if response is not None:
            self._check_undo(before, response.warnings)

    async def roll_back_to_version(self) -> None:
        before = self._service()
        number = max(1, before.spec_version - self.rng.randint(1, 3))
        fields = {"service_id": before.id, "version": before.version, "to_spec_version": number}
        if response := await self._call(self.rng.choice([ADMIN, OPERATOR]), "RollbackService", **fields):
            self._check_undo(before, response.warnings)

    async def roll_back_stack(self) -> None:
        await self._call(OPERATOR, "RollbackStack", stack=shop.STACK)
        self.model.waits.clear()

    async def drain(self) -> None:
        """Drain a node, or return a drained one to service."""
        drained = [name for name in NODE_NAMES if self.cluster.node(name).spec.availability is Availability.DRAIN]
        node = self.cluster.node(self.rng.choice(drained or NODE_NAMES))
        spec = to_proto(replace(node.spec, availability=Availability.ACTIVE if drained else Availability.DRAIN))
        await self._call(ADMIN, "GetNodeImpact", ref=node.id, spec=spec)
        await self._call(ADMIN, "UpdateNode", node_id=node.id, version=node.version, spec=spec)

    async def reboot(self) -> None:
        """Queue some nodes for a reboot, or cancel the reboots."""
        if any(self.cluster.node(name).reboot for name in NODE_NAMES) and self.rng.random() < 0.5:
            await self._call(ADMIN, "CancelReboots")
        else:
            await self._call(ADMIN, "RebootNodes", refs=self.rng.sample(NODE_NAMES, self.rng.randint(1, 3)))

    async def convert_to_mesh(self) -> None:
        await self._call(ADMIN, "ConvertToMesh")

    async def move_volume(self) -> None:
        """Move a volume to any node, or cancel its move."""
        name = self.rng.choice(sorted(self.model.data_nodes))
        method, fields = "MoveVolume", {"to_node": self.rng.choice(NODE_NAMES)}
        if active_transfer(self.cluster.store.view(), name):
            method, fields = "CancelTransfer", {}
        try:
            await self.cluster.call_transfers(ADMIN, method, name=name, **fields)
            self.log.append(f"{method} {name} {fields}")
        except SwarmError as error:
            if error.code not in REFUSALS:
                raise
            self.log.append(f"{method} refused: {error.message}")

    async def acknowledge_data(self) -> None:
        for name in sorted(self.model.left_behind):
            assert await self._call(OPERATOR, "AcknowledgeData", ref=name), "rule 7: the advice cannot be followed"
        self.model.left_behind.clear()

    async def lose_node(self) -> None:
        """Cut a node off or switch it off until the manager notices, or bring the lost one back."""
        workers = [worker for worker in self.cluster.workers.values() if worker.returns_at is None]
        lost = [worker for worker in workers if not worker.is_reachable]
        worker, loses_power = lost[0] if lost else self.rng.choice(workers), self.rng.random()
        self.log.append(f"{worker.name} {'returns' if lost else 'loses power' if loses_power < 0.5 else 'is cut off'}")
        if lost:
            worker.is_reachable = True
        else:
            self.model.excused.update(name for name in worker.volumes if "member" not in name)
            worker.disconnect(loses_power=loses_power < 0.5)
        while (self.cluster.node(worker.name).state is NodeState.DOWN) == worker.is_reachable:
            await self.cluster.wait(1)

    async def change_leader(self) -> None:
        await self.cluster.elect_leader()
        await self.cluster.wait(1)

    async def wait(self) -> None:
        await self.cluster.wait(self.rng.choice([3, 10, 35]))

    def _service(self) -> Service:
        return self.cluster.service(self.rng.choice([WEB, *SERVICE_NAMES]))

    def _secret(self):
        data = str(next(self._numbers)).encode()
        return to_proto(SecretSpec(name=shop.SECRET, labels={STACK_LABEL: shop.STACK}, data=data))

    async def _deploy(self, caller, spec: ServiceSpec) -> None:
        number = next(self._numbers)
        deploy, self._is_overtaken = await Deploy.start(self.cluster, caller), True
        await deploy.begin(spec.name, is_partial=True)
        is_new = spec.task.container.image != self.cluster.service(spec.name).spec.task.container.image
        auth, is_killed = to_proto(shop.credentials(number)), self.rng.random() < 0.1
        response = await self._update(deploy.caller, spec, deploy_id=str(number), auth=auth)
        if not is_killed:
            await deploy.end(has_failed=response is None)
        if is_killed or response is None or (is_new and spec.task.container.image.endswith("-crash")):
            self.model.doomed.add(deploy.caller.in_deploy)

    async def _change_live(self, caller, live: LiveSettings) -> None:
        before = self.cluster.service(WEB).spec
        if caller is DEPLOYER and not before.task.placement.constraints:
            caller = ADMIN  # the deployer's first change moves the tasks off the managers, which makes it a version
        if is_bad(before.task.container.image) and shop.METRICS_PORT in live.published ^ self.model.live.published:
            return  # the change would be a version that fails, and its automatic rollback rightly takes it back
        if await self._update(caller, live.applied_to(before)):
            self.model.live = live

    async def _update(self, caller, spec: ServiceSpec, **fields):
        old = self.cluster.service(spec.name)
        return await self._call(
            caller, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec), **fields
        )

    async def _call(self, caller, method: str, **fields):
        """Return the response, or None if the call was refused."""
        specs = self._specs()
        try:
            response = await self.cluster.call(caller, method, **fields)
        except SwarmError as error:
            if error.code not in REFUSALS:
                raise
            self.log.append(f"{caller.user}: {method} refused: {error.message}")
            assert self._specs() == specs, "rule 4: a refused command changed a service"
            return None
        warnings = list(getattr(response, "warnings", ()))
        # What moves a deployer's tasks is a constraint that we add, so no warning will do.
        if caller.user != DEPLOYER.user:
            self.model.excused.update(name for name in self.model.data_nodes if any(name in one for one in warnings))
        subject = ""
        if hasattr(response, "service"):
            service = from_proto(response.service, Service)
            subject = f"{service.name} v{service.spec_version} {service.spec.task.container.image}"
            subject += f" {LiveSettings.of(service.spec)}" if service.name == WEB else ""
            self.model.waits[service.name] = Convergence(service)
        self.log.append(f"{caller.user}: {method} {fields.get('node_id', '')}{subject} {warnings or ''}")
        return response

    def _specs(self) -> list[ServiceSpec]:
        return [service.spec for service in self.cluster.store.view().all(SERVICES)]

    def _check_undo(self, before: Service, messages: Iterable[str]) -> None:
        after = self.cluster.service(before.name)
        assert after.spec != before.spec, "rule 4: an undo that changed nothing reported success"
        if before.name == WEB and after.spec.task == before.spec.task:  # so the user asked to undo a live setting
            live = LiveSettings.of(after.spec)
            self.model.live = live._replace(is_restricted=live.is_restricted or self.model.live.is_restricted)
        (secret,) = self.cluster.store.view().find(SECRETS, "name", shop.SECRET)
        is_outdated = after.spec.task.container.secrets[0].payload != secret.payload
        assert not is_outdated or any(shop.SECRET in one for one in messages), (
            "rule 1: an old password is back, silently"
        )


OPERATIONS = {
    Operations.deploy: 6,
    Operations.deploy_without_settings: 3,
    Operations.switch_defaults: 1,
    Operations.deploy_again: 2,
    Operations.build_slowly: 2,
    Operations.change_route: 5,
    Operations.scale: 1,
    Operations.rotate_secret: 1,
    Operations.restart: 1,
    Operations.promote: 2,
    Operations.abort: 3,
    Operations.roll_back: 2,
    Operations.roll_back_to_version: 2,
    Operations.roll_back_stack: 1,
    Operations.drain: 2,
    Operations.reboot: 2,
    Operations.convert_to_mesh: 1,
    Operations.acknowledge_data: 1,
    Operations.lose_node: 2,
    Operations.change_leader: 1,
    Operations.wait: 5,
}
"""Each operation with its weight."""

DATA_OPERATIONS = {
    Operations.move_volume: 8,
    Operations.deploy: 2,
    Operations.restart: 1,
    Operations.roll_back: 1,
    Operations.drain: 2,
    Operations.reboot: 1,
    Operations.convert_to_mesh: 0.5,
    Operations.acknowledge_data: 1,
    Operations.lose_node: 2,
    Operations.change_leader: 2,
    Operations.wait: 4,
}
"""A second mix, in which moves of volumes are frequent enough to meet the faults."""
