"""Planning a migration from Docker Swarm."""

from __future__ import annotations

from base64 import b64encode
from typing import Any

from swarmpy.deploy.adopt_swarm.docker_engine import DockerSwarm
from swarmpy.deploy.adopt_swarm.plan import ExistingObjects, plan_adoption
from swarmpy.model.deploys.port_rules import ADOPTED_PORTS_LABEL


def service(name: str, **container: Any) -> dict[str, Any]:
    template = {"ContainerSpec": {"Image": "a:1", "Isolation": "default", **container}, "Networks": [{"Target": "n1"}]}
    return {"Spec": {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 2}}}}


SWARM = DockerSwarm(
    networks=[
        {"Id": "n0", "Name": "ingress", "Scope": "swarm", "Driver": "overlay", "Ingress": True},
        {
            "Id": "n1",
            "Name": "front",
            "Scope": "swarm",
            "Driver": "overlay",
            "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097"},
        },
        {"Id": "n2", "Name": "bridge", "Scope": "local", "Driver": "bridge"},
        {"Id": "n3", "Name": "lan", "Scope": "swarm", "Driver": "macvlan"},
    ],
    configs=[{"Spec": {"Name": "page", "Data": b64encode(b"text").decode(), "Templating": {"Name": "golang"}}}],
    secrets=[{"Spec": {"Name": "key"}}],
    services=[
        service("web"),
        service("safe", Secrets=[{"SecretName": "key", "SecretID": "s1", "File": {"Name": "key"}}]),
        service("db", Mounts=[{"Type": "volume", "Source": "rows", "Target": "/rows"}]),
        service("odd", Mounts=[{"Type": "npipe", "Source": "a", "Target": "/a"}]),
    ],
    nodes=[
        {"Spec": {"Labels": {"zone": "east"}}, "Description": {"Hostname": "here"}},
        {"Spec": {"Labels": {"zone": "west"}}, "Description": {"Hostname": "away"}},
        {"Spec": {}, "Description": {"Hostname": "plain"}},
    ],
)


def test_plan_lists_objects_to_create_and_manual_steps() -> None:
    found = plan_adoption(SWARM, ExistingObjects(nodes={"here": {"disk": "ssd"}}), with_volumes=False)
    assert [spec.name for spec in found.networks] == ["front"]
    assert [(spec.name, spec.data, spec.template_driver) for spec in found.configs] == [("page", b"text", "golang")]
    assert [spec.name for spec in found.services] == ["web"]
    assert found.services[0].task.networks[0].target == "front"
    assert found.labels == {"here": {"zone": "east"}}
    assert (found.secrets, found.volumes, found.waiting) == (["key"], ["rows"], ["db", "safe"])
    assert found.absent_nodes == ["away"]
    assert len(found.left) == 2
    assert "network lan: Docker's containers have addresses on that LAN; create the network manually" in found.left[0]
    assert "service odd: invalid mount type 'npipe'" in found.left[1]


def test_existing_objects_are_skipped() -> None:
    present = ExistingObjects(
        networks={"front"}, configs={"page"}, secrets={"key"}, services={"web"}, nodes={"here": {"zone": "east"}}
    )
    found = plan_adoption(SWARM, present, with_volumes=True)
    assert (found.networks, found.configs, found.labels, found.waiting) == ([], [], {}, [])
    assert [spec.name for spec in found.services] == ["db", "safe"]


def test_only_a_service_with_a_published_database_port_is_marked_to_keep_it_open() -> None:
    rows = [service("db"), service("web")]
    for row, port in zip(rows, (5432, 80), strict=True):
        row["Spec"]["EndpointSpec"] = {"Ports": [{"TargetPort": port, "PublishedPort": port}]}
    swarm = DockerSwarm(networks=[], configs=[], secrets=[], services=rows, nodes=[])
    found = plan_adoption(swarm, ExistingObjects(), with_volumes=False)
    assert [ADOPTED_PORTS_LABEL in spec.labels for spec in found.services] == [True, False]
