"""A service deployed by the Docker CLI counts as unchanged for `swarmpy stack deploy`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from swarmpy.compose.convert import convert
from swarmpy.compose.diff.equivalence import are_equivalent
from swarmpy.compose.files.tree import parse
from swarmpy.compose.plan import DeployAction, plan_deploy
from swarmpy.docker_json.extension_fields import mark_explicit_configs
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service

STACK = """
services:
  web:
    image: docker.io/library/nginx
    environment: {LEVEL: high, DEBUG: , A: 1}
    cap_add: [sys_nice, NET_ADMIN]
    ulimits: {nproc: 9, nofile: 8}
    networks: {default: {aliases: [www]}}
    ports: ["443:443", "80:80"]
    secrets: [key]
    deploy: {mode: replicated-job, replicas: 3, placement: {constraints: [node.Role == manager]}}
secrets: {key: {external: true}}
"""
NAMESPACE = {"com.docker.stack.namespace": "shop"}
DOCKERS: dict[str, Any] = {  # what `docker stack deploy` sends for it
    "Name": "shop_web",
    "Labels": {"com.docker.stack.image": "docker.io/library/nginx", **NAMESPACE},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "nginx:latest",
            "Labels": NAMESPACE,
            "Env": ["A=1", "DEBUG", "LEVEL=high"],
            "CapabilityAdd": ["CAP_NET_ADMIN", "CAP_SYS_NICE"],
            "Ulimits": [{"Name": "nofile", "Soft": 8, "Hard": 8}, {"Name": "nproc", "Soft": 9, "Hard": 9}],
            "Secrets": [{"File": {"Name": "key", "UID": "0", "GID": "0", "Mode": 292}, "SecretName": "key"}],
        },
        "Placement": {"Constraints": ["node.Role == manager"]},
        "Networks": [{"Target": "shop_default", "Aliases": ["www", "web"]}],
    },
    "UpdateConfig": {"Parallelism": 1, "Order": "stop-first"},
    "Mode": {"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}, {"TargetPort": 443, "PublishedPort": 443}]},
}


def test_equivalent_spec_is_up_to_date() -> None:
    wanted = convert(parse(STACK, "c.yml"), "shop", directory=Path(), environ={}).services
    theirs = mark_explicit_configs(parse_service_request(JsonObject(DOCKERS)), JsonObject(DOCKERS))
    assert theirs != wanted[0].spec
    [step] = plan_deploy(wanted, [Service(id="s1", spec=theirs)], prune=False)
    assert step.action is DeployAction.KEEP


def test_different_value_is_a_change() -> None:
    (service,) = convert(parse(STACK, "c.yml"), "shop", directory=Path(), environ={}).services

    def changed(**fields: Any) -> ServiceSpec:
        container = msgspec.structs.replace(service.spec.task.container, **fields)
        return msgspec.structs.replace(
            service.spec, task=msgspec.structs.replace(service.spec.task, container=container)
        )

    assert are_equivalent(service.spec, changed(image="nginx"))
    assert not are_equivalent(service.spec, changed(image="nginx:1"))
    assert not are_equivalent(service.spec, changed(cap_add=("NET_ADMIN",)))
    assert not are_equivalent(service.spec, changed(env=("A=1", "LEVEL=high")))
