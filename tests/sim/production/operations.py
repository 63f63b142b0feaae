"""What users do with services. Each operation updates the model, and checks its own promises."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from swarmpy.client.tracker import ProgressTracker
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.policy.update_policy import is_rollback
from swarmpy.manager.store.tables import SECRETS, SWARM_IMAGES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.deploys.deploy_run import DeployEventKind, DesiredService
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.networking.route import ProxyProtocolSpec
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, OmittedSettings, ServiceSpec, UpdateConfig
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import Defaults, FailureAction, UpdateState
from swarmpy.model.workload.rollout_progress import awaited_action, is_update_open
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import lasting_template
from swarmpy.rpc.convert import to_proto
from tests.sim.production import model as shop
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.deploys import Deploy, follow
from tests.sim.production.model import ADMIN, DEPLOYER, OPERATOR, SERVICE_NAMES, WEB, LiveSettings, Model, Undoable
from tests.sim.production.project_files import with_files
from tests.sim.production.terminal import connect, run_detached
from tests.sim.production.worker import TICK_S, is_bad, listening_port
from tests.support.cluster import finalize_upgrade
from tests.support.images import ImageBuilder
from tests.support.swarm_images import documents_of, part_of

DETACH_TIMEOUT_S = 120.0


def _would_publish_again(service: Service) -> bool:
    """Return whether the previous spec has another port. An operator has no exception for one, and is refused."""
    return not LiveSettings.of(service.previous_spec).published <= LiveSettings.of(service.spec).published


class Operations(Actor):
    def __init__(self, cluster: SimulatedCluster, model: Model, rng: random.Random) -> None:
        super().__init__(cluster, model, rng)
        self._building: Deploy | None = None

    async def create_stack(self, specs: Sequence[ServiceSpec] = tuple(map(shop.initial_spec, SERVICE_NAMES))) -> None:
        await self._call(ADMIN, "CreateSecret", spec=self._secret())
        for spec in self.rng.sample(specs, len(specs)):
            await self._call(ADMIN, "CreateService", spec=to_proto(spec))
        await self.cluster.wait(5)

    @operation(3)
    async def deploy(self) -> None:
        """Deploy a new image, which may crash, listen on another port, or come with a canary."""
        rng, spec = self.rng, self._service().spec
        port = listening_port(spec.task.container.image)
        if spec.name == WEB:
            policies = (RolloutPolicy(), RolloutPolicy(canary_tasks=1), RolloutPolicy(canary_ratio=1.0))
            spec, port = replace(spec, release=rng.choice(policies)), rng.choice([port, port, 8000, 9000])
        container = replace(
            spec.task.container, image=shop.image(self.model.next_number(), port, crashes=rng.random() < 0.3)
        )
        update = replace(spec.update, failure_action=rng.choice([FailureAction.PAUSE, FailureAction.ROLLBACK]))
        spec = replace(spec, task=replace(spec.task, container=container), update=update)
        await self._deploy(
            rng.choice([ADMIN, DEPLOYER]), self.model.live.applied_to(spec) if spec.name == WEB else spec
        )

    @operation(1.5)
    async def deploy_without_settings(self) -> None:
        """Deploy an image of the web service that may fail only after it is ready, and leave the rest to the swarm."""
        spec = self.cluster.service(WEB).spec
        name = shop.image(self.model.next_number(), listening_port(spec.task.container.image))
        container = replace(spec.task.container, image=name + self.rng.choice(["", "-latecrash", "-deaf"]))
        defaults = {"update": UpdateConfig(), "release": RolloutPolicy(), "omitted": OmittedSettings()}
        await self._deploy(ADMIN, replace(spec, task=replace(spec.task, container=container), **defaults))

    @operation(0.25)
    async def switch_defaults(self) -> None:
        """Switch the swarm's defaults, firewalls and settings for routes."""
        defaults = Defaults.SAFE if self.rng.random() < 0.75 else Defaults.DOCKER
        self.model.update_protection(self.cluster)
        before, cluster = self._specs(), get_cluster(self.cluster.store.view())
        spec = replace(cluster.spec, defaults=defaults, firewall=defaults is Defaults.SAFE)
        balancers = ProxyProtocolSpec(("198.51.100.1/32" if defaults is Defaults.SAFE else "198.51.100.2/32",))
        spec = replace(
            spec, edge=replace(spec.edge, large_headers=defaults is Defaults.DOCKER, proxy_protocol=balancers)
        )
        await self._call(ADMIN, "UpdateCluster", version=cluster.version, spec=to_proto(spec))
        assert self._specs() == before, "rule 1: switching the defaults changed a service"

    async def finalize_upgrade(self) -> None:
        """Raise the feature level from the last release's, at which each run begins."""
        store = self.cluster.store
        if get_cluster(store.view()).feature_level == features.LEVEL:
            return
        self.model.log.append("the upgrade is finalized")
        await store.update(finalize_upgrade)

    @operation(1)
    async def build_slowly(self) -> None:
        """Start a deploy or, if one is building, let it begin. It must lose if another has begun meanwhile."""
        if self._building is None:
            self._building, self.model.is_build_overtaken = await Deploy.start(self.cluster, DEPLOYER), False
            return
        deploy, self._building, is_refused = self._building, None, False
        try:
            await deploy.begin(*self.model.services)
            await deploy.end()
        except SwarmError as error:
            if error.code is not Code.OUT_OF_SEQUENCE:
                raise
            is_refused = True
        assert is_refused == self.model.is_build_overtaken, "rule 1: the deploy that started later did not win"

    @operation(1)
    async def deploy_again(self) -> None:
        before = self._service()
        await self._deploy(ADMIN, before.spec)
        after = self.cluster.service(before.name)
        if self._has_old_password(before) and not self._has_old_password(after):
            return  # an undo had brought an earlier password back, so deploying the current one is a change
        assert (after.spec_version, after.previous_spec) == (before.spec_version, before.previous_spec), (
            "rule 4: a deploy that changed nothing erased the way back"
        )

    @operation(2.5)
    async def change_route(self) -> None:
        live = self.model.live
        changes = {"hosts": live.hosts ^ {"www.example"}, "is_restricted": not live.is_restricted}
        changes["published"] = live.published ^ {self.rng.choice([shop.SITE_PORT, shop.METRICS_PORT])}
        name, value = self.rng.choice(list(changes.items()))
        live = live._replace(**{name: value})
        if name == "is_restricted":
            live = live._replace(has_login=live.is_restricted)
        await self._change_live(self.rng.choice([ADMIN, DEPLOYER]), live)

    @operation(0.5)
    async def scale(self) -> None:
        service, live = self.cluster.service(WEB), self.model.live._replace(replicas=self.rng.randint(1, 4))
        if await self._update(OPERATOR, replace(service.spec, mode=replace(service.spec.mode, replicas=live.replicas))):
            self.model.live = live

    @operation(0.5)
    async def rotate_secret(self) -> None:
        (secret,) = self.cluster.store.view().find(SECRETS, "name", shop.SECRET)
        caller = self.rng.choice([ADMIN, DEPLOYER])
        fields = {"ref": secret.id, "version": secret.version, "spec": self._secret()}
        await self._call(caller, "UpdateSecret", may_refuse=self._is_barred(caller, *self.model.services), **fields)
        self.model.waits.clear()

    @operation(0.5)
    async def restart(self) -> None:
        await self._call(OPERATOR, "RestartService", ref=self._service().name)

    @operation(1)
    async def promote(self) -> None:
        service = self.cluster.service(WEB)
        is_awaited = awaited_action(service) is RolloutAction.PROMOTE
        await self._call(OPERATOR, "ControlUpdate", may_refuse=not is_awaited, ref=WEB, action=RolloutAction.PROMOTE)

    @operation(1.5)
    async def abort(self) -> None:
        before = self._service()
        may_refuse = not is_update_open(before) or is_rollback(before) or before.previous_spec is None
        may_refuse = may_refuse or _would_publish_again(before)
        fields = {"ref": before.name, "action": RolloutAction.ABORT}
        if await self._call(OPERATOR, "ControlUpdate", may_refuse=may_refuse, **fields):
            await self.cluster.wait(0)
            after = self.cluster.service(before.name)
            assert after.spec_version > before.spec_version, f"rule 4: not aborted: {after.update_status.message}"
            self._check_undo(before, [after.update_status.note])

    @operation(1)
    async def roll_back(self) -> None:
        before = self._service()
        fields = {"service_id": before.id, "version": before.version, "rollback": True}
        previous = before.previous_spec
        # It keeps the routes' restrictions, and the constraint that keeps a deployer's tasks off the managers.
        kept = previous and replace(previous.task, placement=before.spec.task.placement)
        may_refuse = previous is None or replace(previous, routes=before.spec.routes, task=kept) == before.spec
        may_refuse = may_refuse or _would_publish_again(before)
        response = await self._call(OPERATOR, "UpdateService", may_refuse=may_refuse, **fields)
        if response is not None:
            self._check_undo(before, response.warnings)

    @operation(1)
    async def roll_back_to_version(self) -> None:
        before = self._service()
        number = max(1, before.spec_version - self.rng.randint(1, 3))
        fields = {"service_id": before.id, "version": before.version, "to_spec_version": number}
        if response := await self._call(
            self.rng.choice([ADMIN, OPERATOR]), "RollbackService", may_refuse=True, **fields
        ):
            self._check_undo(before, response.warnings)

    @operation(0.5)
    async def roll_back_stack(self) -> None:
        """Undo the latest deploy. Only a later version, or a port that the operator may not publish, prevents that."""
        deploy, specs = self.model.undoable, self._specs()
        before = next((one for one in self._services() if deploy and one.id == deploy.after.id), None)
        may_refuse = before is None or before.spec_version != deploy.after.spec_version or _would_publish_again(before)
        response = await self._call(OPERATOR, "RollbackStack", may_refuse=may_refuse, stack=shop.STACK)
        if response is None:
            return
        assert deploy is not None, "rule 4: a rollback without a deploy to undo reported success"
        (step,), self.model.undoable = response.steps, None
        changed = [spec.name for spec in self._specs() if spec not in specs]
        assert changed == ([] if step.skip_reason else [deploy.after.name]), f"rule 1: {step} changed {changed}"
        if before is not None:
            self._check_undone(deploy, before, step)

    def _check_undone(self, deploy: Undoable, before: Service, step) -> None:
        after, earlier = self.cluster.service(before.name), deploy.before
        has_completed = earlier.update_status.state in (UpdateState.NONE, UpdateState.COMPLETED)
        targets = [earlier.spec] if has_completed else [earlier.spec, earlier.previous_spec or earlier.spec]
        image = after.spec.task.container.image
        assert image in [spec.task.container.image for spec in targets], f"rule 4: after its rollback, it has {image}"
        if not step.skip_reason:
            deployed = replace(before.spec, task=deploy.after.spec.task)
            is_same = lasting_template(before.spec) == lasting_template(deployed)  # a restart loses nothing
            assert is_same, "rule 1: a stack's rollback discarded a later version"
            self.model.waits[after.name] = ProgressTracker(after)
            self.model.excused.update(one for one in self.model.data_nodes if one in " ".join(step.warnings))
            self._check_undo(before, step.warnings)

    @operation(1.5)
    async def deploy_swarm_image(self) -> None:
        """Upload an image to the swarm, and deploy it."""
        image_id = await self._upload_image()
        spec = self.cluster.service(WEB).spec
        container = replace(spec.task.container, image=image_id)
        await self._deploy(
            ADMIN, self.model.live.applied_to(replace(spec, task=replace(spec.task, container=container)))
        )

    @operation(0.5)
    async def remove_swarm_image(self) -> None:
        """Remove an image without force, which must fail only while the web service has it or may return to it."""
        if images := sorted(one.id for one in self.cluster.store.view().all(SWARM_IMAGES)):
            image, service = self.rng.choice(images), self.cluster.service(WEB)
            needed = {spec.task.container.image for spec in (service.spec, service.previous_spec) if spec}
            needed.update(process.image for process in self.cluster.serving(WEB))
            await self._call(DEPLOYER, "SwarmImages/RemoveSwarmImage", may_refuse=True, ref=image)
            assert image not in needed or self.cluster.store.view().get(SWARM_IMAGES, image), "rule 1: an image is gone"

        else:
            await self._call(DEPLOYER, "SwarmImages/RemoveSwarmImage", ref=await self._upload_image())

    async def _upload_image(self) -> str:
        spec, number = self.cluster.service(WEB).spec, self.model.next_number()
        image = ImageBuilder().raw_layer(str(number).encode()).build()
        documents = documents_of(image)
        fields = {"stack": shop.STACK, "name": f"app-{listening_port(spec.task.container.image)}-{number}"}
        if number % 2:  # a large image sends a part first
            part_id = (await self._call(DEPLOYER, "SwarmImages/BeginUpload", part=part_of(image), **fields)).image_id
            await self._call(DEPLOYER, "SwarmImages/CommitUpload", image_id=part_id)
        image_id = (await self._call(DEPLOYER, "SwarmImages/BeginUpload", documents=documents, **fields)).image_id
        await self._call(DEPLOYER, "SwarmImages/CommitUpload", image_id=image_id)
        parts = [
            row for row in self.cluster.store.view().all(SWARM_IMAGES) if row.is_part and row.name == fields["name"]
        ]
        assert not parts, "rule 1: a finished upload has left its part"
        return image_id

    async def wait(self) -> None:
        await self.cluster.wait(self.rng.choice([3, 10, 35]))

    def _service(self) -> Service:
        return self.cluster.service(self.rng.choice([WEB, *self.model.services[: len(SERVICE_NAMES)]]))

    def _services(self) -> list[Service]:
        return [self.cluster.service(name) for name in self.model.services]

    def _secret(self):
        data = str(self.model.next_number()).encode()
        return to_proto(SecretSpec(name=shop.SECRET, labels={STACK_LABEL: shop.STACK}, data=data))

    async def _deploy(self, caller, spec: ServiceSpec) -> None:
        number, spec = self.model.next_number(), await with_files(self.cluster, self.model, spec)
        for volume in self.model.volumes_of(self.cluster, spec.name):
            if is_bad(spec.task.container.image):  # a dump's loader would fail
                self.model.disturb(self.cluster, volume)
        deploy, self.model.is_build_overtaken = await Deploy.start(self.cluster, caller), True
        await deploy.begin(spec.name, is_partial=True)
        before = self.cluster.service(spec.name)
        is_new = spec.task.container.image != before.spec.task.container.image
        auth = None if is_swarm_image(spec.task.container.image) else shop.credentials(number)
        is_killed = self.rng.random() < 0.1
        if caller is ADMIN and number % 2 == 0:  # the leader needs a stored token to act for the deployer
            is_complete = await self._commit(deploy, DesiredService(spec, auth=auth))
        else:
            response = await self._update(deploy.caller, spec, deploy_id=str(number), auth=auth and to_proto(auth))
            if not is_killed:
                await deploy.end(has_failed=response is None)
            is_complete = False  # the deploy is never committed
        after = self.cluster.service(spec.name)
        # A new image may have failed and been rolled back before the command returned. It is still the latest deploy.
        if after.spec != before.spec or (is_new and after.spec_version > before.spec_version):
            self.model.undoable = Undoable(before, after)
        will_crash = is_new and spec.mode.replicas > 0 and spec.task.container.image.endswith("-crash")
        if will_crash or not is_complete:
            self.model.doomed.add(deploy.caller.in_deploy)

    async def _commit(self, deploy: Deploy, desired: DesiredService) -> bool:
        """Have the leader deploy a service, with the real client. Return whether the deploy has made its change."""
        deploys, model = connect(self.cluster).deploys, self.model
        model.waits.pop(desired.spec.name, None)
        states: list[StackDeploy] = []
        command = run_detached(deploys, shop.STACK, [desired], deploy.begun, show=states.append)
        running = asyncio.ensure_future(command)
        await asyncio.wait([running], timeout=TICK_S)  # most return before the workers' next tick is due
        if not running.done() and not await self.cluster.wait_until(running.done, DETACH_TIMEOUT_S):
            await self._cancel_waiting(states[-1])
        try:
            await running
        except SwarmError as error:
            is_refused = not states or any(event.kind is DeployEventKind.REFUSED for event in states[-1].run.events[:1])
            assert not is_refused, f"rule 14: {error.message}"
        else:
            self.cluster.start_client(follow(self.cluster, model, states[-1], desired.spec))
        notes = [event.note for event in states[-1].run.events]
        model.excused.update(name for name in model.data_nodes if any(name in note for note in notes))
        model.log.append(f"local: CommitDeploy {desired.spec.name} {desired.spec.task.container.image} {notes}")
        return bool(notes)

    async def _cancel_waiting(self, deploy: StackDeploy) -> None:
        """Give up a deploy whose backup hangs or must wait. Nothing else may hold a detached command for long."""
        run = deploy.run
        assert run.backup_requests and not run.is_backed_up, f"rule 16: deploy {deploy.number} still {run.waits_for}"
        await self._call(ADMIN, "Operations/CancelOperation", ref=f"deploy/{deploy.stack}/{deploy.number}")

    async def _change_live(self, caller, live: LiveSettings) -> None:
        before = self.cluster.service(WEB).spec
        if caller is DEPLOYER and not before.task.placement.constraints:
            caller = ADMIN  # the deployer's first change moves the tasks off the managers, which makes it a version
        if is_bad(before.task.container.image) and shop.METRICS_PORT in live.published ^ self.model.live.published:
            return  # the change would be a version that fails, and its automatic rollback rightly takes it back
        if await self._update(caller, live.applied_to(before)):
            self.model.live = live

    def _check_undo(self, before: Service, messages: Iterable[str]) -> None:
        after = self.cluster.service(before.name)
        assert after.spec != before.spec, "rule 4: an undo that changed nothing reported success"
        if before.name == WEB and after.spec.task == before.spec.task:  # so the user asked to undo a live setting
            live = LiveSettings.of(after.spec)
            kept = {
                name: getattr(live, name) or getattr(self.model.live, name) for name in ("is_restricted", "has_login")
            }
            self.model.live = live._replace(**kept)
        assert not self._has_old_password(after) or any(shop.SECRET in one for one in messages), (
            "rule 1: an old password is back, silently"
        )

    def _has_old_password(self, service: Service) -> bool:
        (secret,) = self.cluster.store.view().find(SECRETS, "name", shop.SECRET)
        return service.spec.task.container.secrets[0].payload != secret.payload
