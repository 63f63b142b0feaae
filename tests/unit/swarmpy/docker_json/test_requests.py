"""Parsing of Engine API requests, and round trips of our documents."""

from __future__ import annotations

import json

import pytest

from swarmpy.docker_json.container import container_document
from swarmpy.docker_json.container_request import parse_container_request
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request, service_warnings
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, Transport
from swarmpy.model.spec.container import Container, HostConfig, PortBinding, RestartKind, RestartRule
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    PortSpec,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    Ulimit,
    UpdateConfig,
)
from swarmpy.model.states import (
    EndpointMode,
    FailureAction,
    ModeKind,
    MountType,
    RestartCondition,
    Runtime,
    UpdateOrder,
)
from swarmpy.util.template.optional_fields import with_zero_values

WHOLE = ServiceSpec(
    name="web",
    labels={"a": "b"},
    task=TaskSpec(
        container=ContainerSpec(
            image="web:1",
            command=("sh",),
            args=("-c", "true"),
            env=("A=1",),
            workdir="/srv",
            user="app",
            groups=("adm",),
            hostname="h",
            labels={"c": "d"},
            tty=True,
            init=True,
            read_only=True,
            stop_signal="SIGINT",
            stop_grace_period_s=3.5,
            drain_timeout_s=1.0,
            healthcheck=Healthcheck(test=("CMD", "true"), interval_s=2.0, retries=3),
            readiness=Healthcheck(test=("TCP", ":80"), interval_s=1.0),
            hosts=("db:10.0.0.1",),
            dns=("10.0.0.2",),
            mounts=(
                Mount(type=MountType.VOLUME, source="data", target="/data", labels={"x": "y"}),
                Mount(type=MountType.BIND, source="/etc", target="/host", read_only=True),
                Mount(type=MountType.BIND, source="/mnt", target="/mnt", options={"propagation": "rslave"}),
                Mount(type=MountType.BIND, source="/", target="/all", options={"recursive": "disabled"}),
                Mount(
                    type=MountType.VOLUME, source="nfs", target="/nfs", driver_options={"type": "nfs", "device": ":/"}
                ),
                Mount(type=MountType.VOLUME, source="gv0/x", target="/gfs", driver="nas", driver_options={"a": "b"}),
                Mount(type=MountType.TMPFS, target="/tmp"),
                Mount(type=MountType.TMPFS, target="/run", options={"size": "1048576", "mode": "700", "uid": "5"}),
                Mount(type=MountType.TMPFS, target="/var/tmp", options={"size": "10%", "exec": "true"}),
            ),
            cap_add=("CAP_NET_ADMIN",),
            sysctls={"net.core.somaxconn": "100"},
            ulimits=(Ulimit("nofile", 10, 20),),
            oom_score_adj=5,
            isolation=Isolation(no_new_privileges=True, shm_bytes=1 << 20),
        ),
        limits=Resources(nano_cpus=10**9, memory_bytes=1 << 30, pids=10),
        reservations=Resources(memory_bytes=1 << 20),
        restart=RestartPolicy(condition=RestartCondition.ON_FAILURE, delay_s=0.0, max_attempts=3, window_s=60.0),
        placement=Placement(constraints=("node.role==worker",), max_replicas=2),
        networks=(NetworkAttachment(target="front", aliases=("www",)),),
        log_driver=LogDriver(name="local", options={"max-size": "1m"}),
        force_update=2,
    ),
    mode=ServiceMode(replicas=3),
    update=UpdateConfig(
        parallelism=2, delay_s=1.5, failure_action=FailureAction.ROLLBACK, order=UpdateOrder.START_FIRST
    ),
    rollback=UpdateConfig(parallelism=0, monitor_s=1.0, max_failure_ratio=0.5),
    endpoint=EndpointSpec(
        mode=EndpointMode.DNSRR,
        ports=(
            PortSpec(80, published=8080, app_protocol=AppProtocol.HTTP, name="http"),
            PortSpec(53, published=53, transport=Transport.UDP, mode=PublishMode.HOST),
            PortSpec(9000, publish=False),
        ),
    ),
)


@pytest.mark.parametrize(
    "spec",
    [
        WHOLE,
        ServiceSpec(name="plain", task=TaskSpec(container=ContainerSpec(image="a"))),
        ServiceSpec(name="p", task=TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("sleep", "1")))),
        ServiceSpec(name="all", mode=ServiceMode(kind=ModeKind.GLOBAL)),
    ],
    ids=lambda spec: spec.name,
)
def test_service_spec_round_trips(spec: ServiceSpec) -> None:
    assert parse_service_request(JsonObject(json.loads(json.dumps(spec_document(spec))))) == spec


def test_values_that_docker_ignores_use_defaults() -> None:
    port = {"TargetPort": 80, "PublishedPort": 80, "PublishMode": "overlay"}
    gpu = {"DiscreteResourceSpec": {"Kind": "gpu", "Value": 0}}
    spec = parse_service_request(
        JsonObject(
            {
                "EndpointSpec": {"Ports": [port]},
                "TaskTemplate": {"Resources": {"Reservations": {"GenericResources": [gpu]}}},
            }
        )
    )
    assert spec.endpoint.ports == (PortSpec(80, published=80),)
    assert spec.task.reservations == Resources(generic={"gpu": 0})


def test_unset_service_fields_are_shown_as_zero_values() -> None:
    spec = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a")))
    task = with_zero_values(spec_document(spec)["TaskTemplate"])
    container = task["ContainerSpec"]
    assert (container["TTY"], container["ReadOnly"], container["Dir"]) == (False, False, "")
    assert (task["RestartPolicy"]["Window"], task["Placement"]["MaxReplicas"]) == (0, 0)
    assert task["Resources"]["Limits"] == {"NanoCPUs": 0, "MemoryBytes": 0, "Pids": 0}
    assert "Command" not in container


def test_service_request_from_docker_cli() -> None:
    body = {
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {"Image": "web:1", "Hosts": ["10.0.0.1  db store"], "Init": None},
            "Resources": {
                "Reservations": {
                    "GenericResources": [
                        {"DiscreteResourceSpec": {"Kind": kind, "Value": number}}
                        for kind, number in (("gpu", 2), ("fpga", 0))
                    ]
                }
            },
        },
        "mode": {"replicated": {"replicas": 4}},
        "EndpointSpec": {
            "Ports": [{"TargetPort": 80, "PublishedPort": 8080, "Protocol": "TCP", "PublishMode": "HOST"}]
        },
    }
    spec = parse_service_request(JsonObject(body))
    assert spec.mode == ServiceMode(replicas=4)
    assert spec.task.container.hosts == ("db:10.0.0.1", "store:10.0.0.1")
    assert spec.task.reservations.generic == {"gpu": 2, "fpga": 0}
    assert spec.endpoint.ports == (PortSpec(80, published=8080, mode=PublishMode.HOST),)


def test_top_level_networks_are_accepted() -> None:
    body = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}, "Networks": [{"Target": "front"}]}
    assert parse_service_request(JsonObject(body)).task.networks == (NetworkAttachment(target="front"),)
    body["TaskTemplate"] = {"Networks": [{"Target": "back"}]}
    assert parse_service_request(JsonObject(body)).task.networks == (NetworkAttachment(target="back"),)


def test_ignored_service_settings_warn() -> None:
    privileges = {"SELinuxContext": {"Disable": True}, "CredentialSpec": None, "Seccomp": {"Profile": "e30="}}
    container = {"Image": "web:1", "Privileges": privileges}
    networks = [{"Target": "front", "DriverOpts": {"mtu": "1400"}}, {"Target": "back", "DriverOpts": None}]
    assert service_warnings(JsonObject({"TaskTemplate": {"ContainerSpec": container, "Networks": networks}})) == [
        "a driver option on network front has no effect here",
        "Privileges.SELinuxContext has no effect here",
        "Privileges.Seccomp.Profile has no effect here",
    ]


def test_ignored_service_settings_are_echoed() -> None:
    """Ansible would take it for a change at each run."""
    networks = [{"Target": "front", "DriverOpts": {"mtu": "1400"}}]
    placement = {"Preferences": [{"Spread": {"SpreadDescriptor": key}} for key in ("node.id", "node.hostname")]}
    template = {"ContainerSpec": {"Image": "web:1"}, "Networks": networks, "Placement": placement}
    shown = spec_document(parse_service_request(JsonObject({"Name": "web", "TaskTemplate": template})))["TaskTemplate"]
    assert (shown["Networks"], shown["Placement"]["Preferences"]) == (networks, placement["Preferences"])


def test_non_label_spread_preferences_are_ignored_as_in_docker() -> None:
    """Many stack files have `spread: node.id`."""
    spreads = [{"Spread": {"SpreadDescriptor": key}} for key in ("node.id", "node.labels.zone", "node.role")]
    body = JsonObject({"Name": "web", "TaskTemplate": {"Placement": {"Preferences": spreads}}})
    assert parse_service_request(body).task.placement.preferences == ("spread=node.id", "spread=node.labels.zone")
    assert service_warnings(body) == ["spread=node.role has no effect here: tasks can only be spread over node labels"]


def test_platforms_use_node_architecture_names() -> None:
    platforms = [{"Architecture": "amd64", "OS": "linux"}, {"Architecture": "aarch64", "OS": "linux"}, {"OS": "linux"}]
    body = {"Name": "web", "TaskTemplate": {"Placement": {"Platforms": platforms}}}
    assert parse_service_request(JsonObject(body)).task.placement.platforms == ("linux/x86_64", "linux/arm64", "linux")
    shown = spec_document(parse_service_request(JsonObject(body)))
    assert shown["TaskTemplate"]["Placement"]["Platforms"][0] == {"OS": "linux", "Architecture": "x86_64"}
    assert parse_service_request(JsonObject(shown)) == parse_service_request(JsonObject(body))


def test_update_parallelism_defaults_match_docker() -> None:
    spec = parse_service_request(
        JsonObject({"Name": "web", "UpdateConfig": {"Order": "start-first"}, "RollbackConfig": None})
    )
    assert (spec.update.parallelism, spec.rollback.parallelism) == (0, 1)


def test_multiple_service_modes_are_rejected() -> None:
    with pytest.raises(SwarmError, match="must specify only one service mode"):
        parse_service_request(JsonObject({"Name": "web", "Mode": {"Replicated": {"Replicas": 2}, "Global": {}}}))
    mode = {"Replicated": {"Replicas": 2}, "Global": None}
    assert parse_service_request(JsonObject({"Name": "web", "Mode": mode})).mode == ServiceMode(replicas=2)


def test_container_request_from_docker_run() -> None:
    body = {
        "Image": "web",
        "Cmd": "true",
        "Entrypoint": [""],
        "ExposedPorts": {"80/tcp": {}},
        "Volumes": {"/cache": {}},
        "HostConfig": {
            "Binds": ["/srv/data:/data:ro", "named:/named", "/var/run/docker.sock:/engine"],
            "Mounts": [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 4096}}],
            "PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}]},
            "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3},
            "NetworkMode": "default",
            "NanoCpus": 500_000_000,
            "MemorySwappiness": -1,
            "CpuShares": 512,
            "CgroupParent": "ours",
        },
    }
    asked = parse_container_request(JsonObject(body))
    container = asked.config.task.container
    assert (container.command, container.args) == (("",), ("true",))
    assert {mount.target: mount.type for mount in container.mounts} == {
        "/t": MountType.TMPFS,
        "/data": MountType.BIND,
        "/named": MountType.VOLUME,
        "/engine": MountType.BIND,
        "/cache": MountType.VOLUME,
    }
    assert asked.make == ("/srv/data",), "the engine is there, or it is not"
    assert asked.config.ports == (PortBinding(80, 8080),)
    assert asked.config.restart == RestartRule(RestartKind.ON_FAILURE, 3)
    assert asked.config.task.limits.nano_cpus == 500_000_000
    assert asked.config.task.networks == ()
    assert asked.config.host_config == HostConfig(cpu_shares=512)
    assert asked.warnings == ("a parent cgroup (HostConfig.CgroupParent) has no effect here",)
    assert json.loads(asked.config.given)["ExposedPorts"] == {"80/tcp": {}}


def test_selinux_labels_are_ignored() -> None:
    for option, warned in {"label:level:s0:c1": 1, "label=type:x": 1, "label=disable": 0, "label:disable": 0}.items():
        asked = parse_container_request(
            JsonObject({"Image": "x", "HostConfig": {"SecurityOpt": [option, "no-new-privileges"]}})
        )
        assert asked.config.task.container.isolation.no_new_privileges
        assert ["SELinux" in warning for warning in asked.warnings] == [True] * warned


@pytest.mark.parametrize(
    ("entrypoint", "command"), [(None, ()), ([], ("",)), ([""], ("",)), ("", ("",)), ("sh", ("sh",)), (["sh"], ("sh",))]
)
def test_empty_entrypoint_clears_and_null_inherits(entrypoint: object, command: tuple[str, ...]) -> None:
    """As docker-py sends `entrypoint=""`."""
    assert parse_container_request(JsonObject({"Entrypoint": entrypoint})).config.task.container.command == command


def test_endpoint_mac_address_from_old_clients_is_ignored() -> None:
    place = {"EndpointsConfig": {"lan": {"MacAddress": "02:42:ac:13:00:02"}}}
    body = {"HostConfig": {"NetworkMode": "lan"}, "NetworkingConfig": place}
    chosen = {**body, "MacAddress": "02:42:ac:13:00:99"}
    found = [
        parse_container_request(JsonObject(one), is_old=is_old).config.task.networks[0].mac_address
        for one in (body, chosen)
        for is_old in (True, False)
    ]
    assert found == ["", "02:42:ac:13:00:02", "02:42:ac:13:00:99", "02:42:ac:13:00:02"]


def test_ipv6_only_port_is_published_on_ipv4_with_a_warning() -> None:
    def bound(*addresses: str) -> dict[str, object]:
        return {"PortBindings": {"80/tcp": [{"HostIp": address, "HostPort": "8080"} for address in addresses]}}

    found = {
        addresses: parse_container_request(JsonObject({"HostConfig": bound(*addresses)}))
        for addresses in (("", "::"), ("::",), ("::1",), ("127.0.0.1", "::1"), ("fd00::5",))
    }
    told = "port 80/tcp is"
    assert [(one.config.ports, one.warnings) for one in found.values()] == [
        ((PortBinding(80, 8080),), ()),
        ((PortBinding(80, 8080),), (f"{told} also published on IPv4",)),
        ((PortBinding(80, 8080, address="127.0.0.1"),), (f"{told} published on 127.0.0.1 instead of ::1",)),
        ((PortBinding(80, 8080, address="127.0.0.1"),), ()),
        ((), (f"{told} not published: specify an IPv4 address",)),  # IPv4 would expose it more widely than requested
    ]


def test_none_log_driver_accepts_any_options() -> None:
    """They are what is left of another driver's, in files of Compose, too."""
    said = ["log options have no effect with log driver none"]
    service = JsonObject({"TaskTemplate": {"LogDriver": {"Name": "none", "Options": {"max-size": "1m"}}}})
    assert (parse_service_request(service).task.log_driver, service_warnings(service)) == (LogDriver("none"), said)
    single = JsonObject({"Image": "a", "HostConfig": {"LogConfig": {"Type": "none", "Config": {"max-size": "1m"}}}})
    asked = parse_container_request(single)
    assert asked.config.task.log_driver == LogDriver("none")


def test_ignored_log_options_warn_and_are_echoed() -> None:
    options = {"max-size": "1k", "compress": "true", "mode": "blocking", "tag": "x"}
    asked = parse_container_request(
        JsonObject({"Image": "box", "HostConfig": {"LogConfig": {"Type": "local", "Config": options}}})
    )
    assert asked.config.task.log_driver == LogDriver("local", {"max-size": "32k", "tag": "x"})
    assert [warning.split(" is ")[0] for warning in asked.warnings] == [
        "log option max-size",
        "log option compress",
    ]
    one = Container(id="a", name="b", config=asked.config)
    assert container_document(one, {})["HostConfig"]["LogConfig"] == {"Type": "local", "Config": options}
    task = {"LogDriver": {"Name": "local", "Options": options}}
    assert (
        parse_service_request(JsonObject({"Name": "web", "TaskTemplate": task})).task.log_driver
        == asked.config.task.log_driver
    )
    assert len(service_warnings(JsonObject({"TaskTemplate": task}))) == len(asked.warnings)


def test_gpu_request_selects_the_gpu_runtime() -> None:
    request = {"Driver": "", "Count": -1, "DeviceIDs": None, "Capabilities": [["gpu", "utility"]], "Options": {}}
    spec = parse_container_request(
        JsonObject({"Env": ["A=1"], "HostConfig": {"DeviceRequests": [request]}})
    ).config.task.container
    assert spec.env == ("A=1", "NVIDIA_VISIBLE_DEVICES=all", "NVIDIA_DRIVER_CAPABILITIES=utility")
    assert spec.isolation.runtime == "nvidia"


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        ({"Env": "A=1", "Labels": ["a"]}, "Labels is not an object of strings"),
        ({"HostConfig": 3}, "HostConfig is not a JSON object"),
        ({"HostConfig": {"RestartPolicy": {"Name": "maybe"}}}, "unknown policy 'maybe'"),
        (
            {"HostConfig": {"AutoRemove": True, "RestartPolicy": {"Name": "always"}}},
            "can't create 'AutoRemove' container",
        ),
        ({"HostConfig": {"Binds": ["/a:/x"], "Mounts": [{"Target": "/x"}]}}, "Duplicate mount point: /x"),
        ({"HostConfig": {"UTSMode": "container:db"}}, "HostConfig.UTSMode: 'container:db' is not supported"),
        ({"HostConfig": {"PortBindings": 80}}, "HostConfig.PortBindings is not a JSON object"),
        ({"HostConfig": {"PortBindings": {"80/tcp": 80}}}, "HostConfig.PortBindings.80/tcp is not a list"),
        (
            {"HostConfig": {"DeviceRequests": [{"Capabilities": "gpu"}]}},
            r"DeviceRequests\[0\].Capabilities is not a list",
        ),
        ({"HostConfig": {"DeviceRequests": [{"Capabilities": [5]}]}}, "Capabilities must be a list of lists"),
        (
            {"HostConfig": {"Mounts": [{"Type": "tmpfs", "Target": "/x", "TmpfsOptions": {"Options": 5}}]}},
            "TmpfsOptions.Options is not a list",
        ),
        ({"HostConfig": {"StorageOpt": ["size"]}}, "StorageOpt is not an object"),
        (
            {"HostConfig": {"DeviceRequests": [{"Driver": "amd", "Count": 1, "Capabilities": [["gpu"]]}]}},
            "the device driver amd .* is not supported",
        ),
    ],
)
def test_invalid_request_names_the_field(body: object, sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        parse_container_request(JsonObject(body))


def test_shared_namespaces_and_links_are_parsed() -> None:
    host = {"PidMode": "container:db", "IpcMode": "container:db", "Links": ["/db:/web/store", "mq"]}
    config = parse_container_request(JsonObject({"HostConfig": host})).config
    assert config.host_config == HostConfig(pid_of="db", ipc_of="db")
    assert config.task.networks == (NetworkAttachment(target="bridge", links=("db:store", "mq:mq")),)
    donor = parse_container_request(JsonObject({"HostConfig": {"IpcMode": "shareable", "ShmSize": 4096}})).config
    (memory,) = donor.task.container.mounts
    assert (memory.target, memory.driver_options["o"]) == ("/dev/shm", "size=4096,mode=1777")
