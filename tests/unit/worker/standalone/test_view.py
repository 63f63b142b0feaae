"""API views of standalone and service containers."""

from __future__ import annotations

from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.spec.container import (
    ContainerConfig,
    ContainerNetwork,
    ContainerState,
    ContainerStatus,
    HealthState,
)
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Healthcheck, Mount, NetworkAttachment, TaskSpec
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.standalone.record import ContainerRecord
from swarmpy.worker.standalone.view import (
    RuntimeDetails,
    container_health,
    service_container_view,
    standalone_container_view,
)
from swarmpy.worker.volume.store import anonymous_name


def test_health_state_is_derived_from_task_status() -> None:
    ready = TaskStatus(state=TaskState.RUNNING, ready=True)
    ill = TaskStatus(state=TaskState.RUNNING, not_ready_reason="unhealthy: exit 1", reason=Reason.UNHEALTHY)
    new = TaskStatus(state=TaskState.RUNNING, not_ready_reason="the first check is under way")
    assert container_health(ready, has_check=False, passes=True) == (HealthState.NONE, "")
    assert container_health(ready, has_check=True, passes=True) == (HealthState.HEALTHY, "")
    assert container_health(ill, has_check=True, passes=True) == (HealthState.UNHEALTHY, "exit 1")
    assert container_health(new, has_check=True, passes=False) == (HealthState.STARTING, "")


def test_service_container_shows_its_networks() -> None:
    joined = (NetworkAttachment(target="id1", aliases=("db",)),)
    version = ServiceVersion(id="s1.1", service_id="s1", number=1, name="web", task=TaskSpec(networks=joined))
    given = (TaskNetworkAttachment(row=NetworkRow(id="id1", name="front"), address="10.0.0.2"),)
    task = Assignment(id="t1", service_id="s1", slot=1, version=version, networks=given)
    shown = service_container_view(task, TaskStatus(state=TaskState.RUNNING, pid=7), RuntimeDetails())
    assert shown.networks == (ContainerNetwork(id="id1", name="front", address="10.0.0.2", aliases=("db",)),)


def test_service_container_has_its_own_creation_time() -> None:
    version = ServiceVersion(id="v", service_id="s1", number=1, name="web", task=TaskSpec(), created_at=10.0)
    task = Assignment(id="t1", service_id="s1", slot=1, version=version)
    status = TaskStatus(state=TaskState.RUNNING, pid=7, at=500.0)
    assert service_container_view(task, status, RuntimeDetails(created_at=490.0)).created_at == 490.0
    assert service_container_view(task, status, RuntimeDetails()).created_at == 500.0  # not prepared yet


def test_service_container_has_docker_swarm_labels() -> None:
    task = TaskSpec(container=ContainerSpec(image="x", labels={"mine": "1"}))
    version = ServiceVersion(
        id="v", service_id="s1", number=1, name="shop_web", task=task, labels={STACK_LABEL: "shop"}
    )
    assignment = Assignment(id="t1", service_id="s1", slot=2, version=version, node_id="n1")
    shown = service_container_view(
        assignment, TaskStatus(state=TaskState.RUNNING, pid=7), RuntimeDetails(command=("serve",), image_id="sha256:1")
    )
    labels = shown.config.task.container.labels
    assert (labels["mine"], labels[STACK_LABEL]) == ("1", "shop")
    assert (labels["com.docker.swarm.node.id"], labels["com.docker.swarm.task"]) == ("n1", "")
    assert labels["com.docker.swarm.service.name"] == "shop_web"
    assert labels["com.docker.swarm.task.name"] == shown.name == "shop_web.2.t1"
    assert (shown.command, shown.image_id) == (("serve",), "sha256:1")


def test_service_container_shows_health_and_exit_status() -> None:
    spec = TaskSpec(container=ContainerSpec(image="x", healthcheck=Healthcheck(test=("CMD", "true"))))
    version = ServiceVersion(id="v", service_id="s1", number=1, name="web", task=spec)
    task = Assignment(id="t1", service_id="s1", slot=2, version=version)

    def shown(state: TaskState, pid: int = 7, reason: str = "") -> ContainerState:
        return service_container_view(task, TaskStatus(state=state, pid=pid, reason=reason), RuntimeDetails()).state

    assert shown(TaskState.STARTING).health is HealthState.STARTING
    assert shown(TaskState.RUNNING, reason=Reason.NONE).health is HealthState.HEALTHY
    assert shown(TaskState.RUNNING, reason=Reason.UNHEALTHY).health is HealthState.UNHEALTHY
    lost = shown(TaskState.FAILED)
    assert (lost.status, lost.exit_code, lost.health) == (ContainerStatus.EXITED, 255, HealthState.UNHEALTHY)
    assert shown(TaskState.REJECTED, pid=0).status is ContainerStatus.CREATED


def test_container_inherits_image_settings_and_volumes() -> None:
    config = ImageConfig.decode(
        b'{"config":{"Env":["A=b"],"Labels":{"l":"1"},"ExposedPorts":{"80/tcp":{}},"Volumes":{"/v":{},"/w":{}},'
        b'"Healthcheck":{"Test":["CMD","true"],"Interval":1000000000}}}',
        "x",
    )
    asked = (Mount(type=MountType.VOLUME, target="/w/"), Mount(type=MountType.VOLUME, source="data", target="/d"))
    one = ContainerRecord(id="c1", name="one", config=ContainerConfig(TaskSpec(container=ContainerSpec(mounts=asked))))
    shown = standalone_container_view(one, None, RuntimeDetails(image=config))
    assert shown.inherited.healthcheck == Healthcheck(test=("CMD", "true"), interval_s=1.0)
    assert (shown.inherited.env, shown.inherited.labels, shown.inherited.ports) == (("A=b",), {"l": "1"}, ("80/tcp",))
    named = {mount.target: mount.source for mount in shown.mounts}
    assert named == {"/w/": anonymous_name("c1", "/w"), "/d": "data", "/v": anonymous_name("c1", "/v")}
