"""Container documents of the Engine API."""

from __future__ import annotations

import json
from typing import Any, Final

import msgspec
import pytest

from swarmpy.cli.container.ls import container_row
from swarmpy.docker_json.container import container_document
from swarmpy.docker_json.container_request import parse_container_request
from swarmpy.docker_json.container_summary import container_summary, format_status
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.container import (
    CheckResult,
    Container,
    ContainerConfig,
    ContainerNetwork,
    ContainerState,
    ContainerStatus,
    HealthState,
    InheritedConfig,
    PortBinding,
)
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck, Mount, NetworkAttachment, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.util import template

UP, PAUSED, EXITED = ContainerStatus.RUNNING, ContainerStatus.PAUSED, ContainerStatus.EXITED
STARTING, UNHEALTHY = HealthState.STARTING, HealthState.UNHEALTHY
UDP = Transport.UDP
STATES = [
    (ContainerState(), "Created"),
    (ContainerState(status=UP, started_at=95.0), "Up 5 seconds"),
    (ContainerState(status=UP, started_at=95.0, health=STARTING), "Up 5 seconds (health: starting)"),
    (ContainerState(status=UP, started_at=95.0, health=UNHEALTHY), "Up 5 seconds (unhealthy)"),
    (ContainerState(status=PAUSED, started_at=95.0), "Up 5 seconds (Paused)"),
    (ContainerState(status=ContainerStatus.RESTARTING, exit_code=1, finished_at=98.0), "Restarting (1) 2 seconds ago"),
    (ContainerState(status=EXITED, exit_code=137, finished_at=40.0), "Exited (137) About a minute ago"),
    (ContainerState(status=ContainerStatus.REMOVING), "Removal In Progress"),
]
IMAGE: Final = InheritedConfig(
    entrypoint=("/entry",),
    args=("postgres",),
    env=("PATH=/bin", "PG_MAJOR=17", "TZ=UTC"),
    labels={"org.opencontainers.image.version": "17", "tier": "image"},
    user="postgres",
    workdir="/srv",
    stop_signal="SIGINT",
    ports=("5432/tcp", "9187/tcp"),
    volumes=("/var/lib/data",),
    healthcheck=Healthcheck(test=("CMD-SHELL", "pg_isready"), interval_s=10.0, retries=5),
)


def container(spec: ContainerSpec, **values: Any) -> Container:
    ports = (PortBinding(target=5432, port=5432),)
    config = ContainerConfig(task=TaskSpec(container=spec), ports=ports)
    one = Container(
        id="a" * 25,
        name="db",
        config=config,
        created_at=80.0,
        command=("/entry", "postgres", "-c", "max_connections = 9"),
        state=ContainerState(status=UP, pid=9, started_at=90.0),
        ports=ports,
        address="172.17.0.2",
        gateway="172.17.0.1",
        inherited=IMAGE,
    )
    return msgspec.structs.replace(one, **values)


DB: Final = container(ContainerSpec(image="postgres:17", env=("TZ=CET", "A=1"), labels={"tier": "mine"}))


def shown(one: Container, source: str) -> str:
    return template.parse(source).render(container_document(one, {"data": "/volumes/data/_data"}, "overlayfs"))


@pytest.mark.parametrize(("state", "text"), STATES)
def test_status_text_matches_docker(state: ContainerState, text: str) -> None:
    assert format_status(state, 100.0) == text


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", "172.17.0.2"),
        ("{{range .NetworkSettings.Networks}}{{.MacAddress}} {{.Gateway}}{{end}}", "02:42:ac:11:00:02 172.17.0.1"),
        ("{{.Config.Image}} {{.Driver}}", "postgres:17 overlayfs"),
        (
            "{{range $p, $conf := .NetworkSettings.Ports}}{{$p}} -> {{(index $conf 0).HostPort}} {{end}}",
            "5432/tcp -> 5432 9187/tcp ->  ",
        ),
        ('{{(index (index .NetworkSettings.Ports "5432/tcp") 0).HostPort}}', "5432"),
        ("{{json .NetworkSettings.Ports}}", '{"5432/tcp":[{"HostIp":"0.0.0.0","HostPort":"5432"}],"9187/tcp":null}'),
        ("{{join .Config.Env `,`}}", "TZ=CET,A=1,PATH=/bin,PG_MAJOR=17"),
        ('{{index .Config.Labels "org.opencontainers.image.version"}} {{.Config.Labels.tier}}', "17 mine"),
        ("{{.Config.User}} {{.Config.WorkingDir}} {{.Config.StopSignal}}", "postgres /srv SIGINT"),
        ("{{.Config.Entrypoint}}{{.Config.Cmd}}", "[/entry][postgres]"),
        ("{{.Config.Volumes}} {{.HostConfig.Links}} {{.HostConfig.Tmpfs}}", "map[/var/lib/data:{}] [] map[]"),
        ("{{.ID}} {{.Config.Labels.none}} {{.State.Health}} {{.SizeRw}}", f"{'a' * 25} <no value> <nil> <nil>"),
        ("{{range $port, $_ := .Config.ExposedPorts}}{{$port}} {{end}}", "5432/tcp 9187/tcp "),
        ("{{json .Config.Healthcheck}}", '{"Test":["CMD-SHELL","pg_isready"],"Interval":10000000000,"Retries":5}'),
        ("{{.Config.Hostname}} {{.State.FinishedAt}}", f"{default_task_hostname('a' * 25)} 0001-01-01T00:00:00Z"),
        ("{{if .State.Health}}{{.State.Health.Status}}{{else}}none{{end}}", "none"),
        ("{{json .HostConfig.PidsLimit}} {{.HostConfig.NetworkMode}}", "null bridge"),
    ],
)
def test_common_format_templates(source: str, text: str) -> None:
    assert shown(DB, source) == text


@pytest.mark.parametrize("init", [None, False, True])
def test_unset_init_differs_from_false(init: bool | None) -> None:
    config = parse_container_request(JsonObject({"Image": "box", "HostConfig": {"Init": init}})).config
    assert container_document(Container(id="a", name="b", config=config), {})["HostConfig"]["Init"] is init


def test_container_settings_override_the_image() -> None:
    check = Healthcheck(timeout_s=1.0)
    one = container(ContainerSpec(image="x", command=("sh",), user="me", workdir="/w", healthcheck=check))
    assert shown(one, "{{.Config.Entrypoint}}{{.Config.Cmd}}{{.Config.User}}{{.Config.WorkingDir}}") == "[sh][]me/w"
    assert shown(one, "{{json .Config.Healthcheck.Test}}{{.Config.Healthcheck.Timeout}}") == (
        '["CMD-SHELL","pg_isready"]1000000000'
    )
    assert shown(container(ContainerSpec(command=("",))), "{{.Config.Entrypoint}}") == "[]"


def test_health_check_log() -> None:
    checks = (CheckResult(96.0, 96.5, 3, "no route"),)
    state = ContainerState(status=UP, health=UNHEALTHY, health_output="no route", failed_checks=3, checks=checks)
    source = "{{.State.Health.FailingStreak}}{{range .State.Health.Log}} {{.Start}} {{.ExitCode}} {{.Output}}{{end}}"
    one = container(ContainerSpec(), state=state)
    assert shown(one, source) == "3 1970-01-01T00:01:36.000000Z 3 no route"


def test_mounts_match_docker_format() -> None:
    mounts = (
        Mount(type=MountType.VOLUME, source="data", target="/d", read_only=True),
        Mount(source="/srv", target="/s", options={"propagation": "rslave"}),
        Mount(type=MountType.TMPFS, target="/t", options={"size": "1m", "mode": "700"}),
    )
    one = container(ContainerSpec(mounts=mounts), mounts=mounts)
    assert shown(one, "{{range .Mounts}}{{.Type}}:{{.Name}}={{.Source}}:{{.RW}}:{{.Propagation}} {{end}}") == (
        "volume:data=/volumes/data/_data:false: bind:=/srv:true:rslave tmpfs:=:true: "
    )
    assert shown(one, "{{json .HostConfig.Binds}}") == '["data:/d:ro","/srv:/s:rslave"]'
    assert shown(one, "{{json (index .HostConfig.Mounts 0).TmpfsOptions}}") == '{"SizeBytes":1048576,"Mode":448}'


def test_inspect_echoes_ansible_request() -> None:
    asked = {
        "Image": "web",
        "Domainname": "example.org",
        "Volumes": {"/anonymous": {}},
        "HostConfig": {
            "Binds": ["data:/data:rw", "/srv:/srv:ro"],
            "Mounts": [{"Type": "volume", "Source": "more", "Target": "/more"}, {"Type": "volume", "Target": "/none"}],
        },
    }
    found = parse_container_request(JsonObject(asked))
    assert found.warnings == ()
    one = container(ContainerSpec(), config=found.config, inherited=InheritedConfig())
    assert shown(one, "{{json .HostConfig.Sysctls}}") == "{}"
    assert (
        shown(one, "{{.Config.Domainname}}{{json .HostConfig.Binds}}") == 'example.org["data:/data:rw","/srv:/srv:ro"]'
    )
    assert shown(one, "{{json .Config.Volumes}}") == '{"/anonymous":{}}'
    assert shown(one, "{{range .HostConfig.Mounts}}{{.Type}}:{{.Target}} {{end}}") == "volume:/more volume:/none "


def test_mount_is_echoed_as_requested() -> None:
    """Terraform makes a container anew whose mounts differ from what it has sent."""
    local = {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"DriverConfig": {"Name": "local"}}}
    host = {"Mounts": [local], "Tmpfs": {"/run": "size=1m"}, "IpcMode": "shareable", "SecurityOpt": ["label=disable"]}
    asked = {"Image": "web", "HostConfig": host}
    config = parse_container_request(JsonObject(asked)).config
    one = container(ContainerSpec(), config=config, mounts=config.task.container.mounts)
    document = container_document(one, {})
    assert (document["HostConfig"]["Mounts"], document["HostConfig"]["SecurityOpt"]) == ([local], ["label=disable"])
    assert shown(one, "{{range .HostConfig.Mounts}}{{.ReadOnly}}{{end}}") == "false"
    assert [mount["Destination"] for mount in document["Mounts"]] == ["/v"]  # the others are in HostConfig alone
    assert [mount["Destination"] for mount in container_summary(one, 1.0)["Mounts"]] == ["/v"]


def test_shareable_ipc_is_not_listed_as_a_mount() -> None:
    config = parse_container_request(JsonObject({"HostConfig": {"IpcMode": "shareable", "Binds": ["v:/v"]}})).config
    one = container(ContainerSpec(), config=config, mounts=config.task.container.mounts)
    document = container_document(one, {})
    assert (document["HostConfig"]["Mounts"], document["HostConfig"]["IpcMode"]) == ([], "shareable")
    assert [mount["Destination"] for mount in document["Mounts"]] == ["/v"]


def test_wrongly_typed_request_fields_do_not_break_inspect() -> None:
    config = parse_container_request(JsonObject({"AttachStdout": "yes", "AttachStderr": 1})).config
    assert shown(container(ContainerSpec(), config=config), "{{.Config.AttachStdout}}") == "false"


@pytest.mark.parametrize(
    ("asked", "mode"),
    [
        ({}, "bridge"),
        ({"HostConfig": {"NetworkMode": "default"}}, "bridge"),
        ({"HostConfig": {"NetworkMode": "front"}}, "front"),
        ({"HostConfig": {"NetworkMode": "none"}}, "none"),
        ({"NetworkDisabled": True}, "lan"),
    ],
)
def test_later_connects_do_not_change_network_mode(asked: dict[str, Any], mode: str) -> None:
    """Terraform makes a container anew whose mode is another one than it has sent."""
    config = parse_container_request(JsonObject({"Image": "web", **asked})).config
    task = msgspec.structs.replace(config.task, networks=(NetworkAttachment(target="lan"),))
    one = container(ContainerSpec(), config=msgspec.structs.replace(config, task=task))
    assert shown(one, "{{.HostConfig.NetworkMode}}") == mode


def test_links_use_docker_format() -> None:
    for links in (["web:store"], ["/web:/db/store"]):  # as asked for first, and as sent back
        asked = {"Image": "x", "HostConfig": {"Links": links}}
        one = container(ContainerSpec(), config=parse_container_request(JsonObject(asked)).config)
        assert shown(one, "{{.HostConfig.Links}}{{.NetworkSettings.Networks.bridge.Links}}") == "[/web:/db/store]<nil>"
    asked = {"Image": "x", "HostConfig": {"Links": ["web:store"], "NetworkMode": "front"}}
    one = container(ContainerSpec(), config=parse_container_request(JsonObject(asked)).config)
    assert container_document(one, {})["HostConfig"]["Links"] is None


def test_image_and_ports_are_echoed_as_requested() -> None:
    """Ansible makes a container anew where another word for the same is shown."""
    bindings = {"80/tcp": [{"HostIp": "", "HostPort": ""}], "81/tcp": [{"HostIp": "::", "HostPort": "8081"}]}
    config = parse_container_request(
        JsonObject({"Image": "sha256:ab", "HostConfig": {"PortBindings": bindings}})
    ).config
    task = msgspec.structs.replace(config.task, container=ContainerSpec(image="web:1"))
    one = container(ContainerSpec(), config=msgspec.structs.replace(config, task=task))
    shown = container_document(one, {})
    assert (shown["Config"]["Image"], shown["HostConfig"]["PortBindings"]) == ("sha256:ab", bindings)


def test_endpoint_settings_are_echoed_as_requested() -> None:
    wanted = {"IPAMConfig": {"LinkLocalIPs": ["169.254.8.8"]}, "DriverOpts": {"x": "on"}}
    asked = {
        "Image": "x",
        "HostConfig": {"NetworkMode": "front"},
        "NetworkingConfig": {"EndpointsConfig": {"front": wanted}},
    }
    networks = (ContainerNetwork("id1", "front", "10.0.1.5"),)
    one = container(ContainerSpec(), config=parse_container_request(JsonObject(asked)).config, networks=networks)
    shown = container_document(one, {})["NetworkSettings"]["Networks"]["front"]
    assert {name: shown[name] for name in wanted} == wanted


def test_reconnected_container_shows_its_new_static_address() -> None:
    """Updaters of containers send back what they are shown."""
    place = {"IPAMConfig": {"IPv4Address": "10.0.1.5"}}
    asked = {"HostConfig": {"NetworkMode": "front"}, "NetworkingConfig": {"EndpointsConfig": {"front": place}}}
    config = parse_container_request(JsonObject(asked)).config
    front = (ContainerNetwork("id1", "front", "10.0.1.9"),)
    for address, shown in {"10.0.1.5": place["IPAMConfig"], "10.0.1.9": {"IPv4Address": "10.0.1.9"}, "": None}.items():
        joined = (NetworkAttachment(target="id1", address=address),)
        task = msgspec.structs.replace(config.task, networks=joined)
        one = container(ContainerSpec(), config=msgspec.structs.replace(config, task=task), networks=front)
        assert container_document(one, {})["NetworkSettings"]["Networks"]["front"]["IPAMConfig"] == shown


def test_sandbox_key_is_the_network_namespace_path() -> None:
    assert shown(DB, "{{.NetworkSettings.SandboxKey}}") == "/proc/9/ns/net"
    assert shown(container(ContainerSpec(), state=ContainerState()), "{{.NetworkSettings.SandboxKey}}") == ""


def test_running_has_no_exit_code_and_stopped_has_no_ports() -> None:
    again = ContainerState(status=UP, exit_code=255, started_at=90.0, finished_at=80.0)
    assert shown(container(ContainerSpec(), state=again), "{{.State.ExitCode}}") == "0"
    down = ContainerState(status=EXITED, exit_code=3, started_at=90.0, finished_at=95.0)
    assert shown(container(ContainerSpec(), state=down), "{{.State.ExitCode}}{{json .NetworkSettings.Ports}}") == "3{}"
    waits = ContainerState(status=ContainerStatus.RESTARTING, exit_code=3)
    assert shown(container(ContainerSpec(), state=waits), "{{.State.Running}} {{.State.Restarting}}") == "true true"


def test_swarm_and_local_networks() -> None:
    front = ContainerNetwork("id1", "front", "10.0.1.5", ("pg",), subnet="10.0.1.0/24", gateway="10.0.1.1")
    joined = (NetworkAttachment(target="id1", aliases=("pg",)), NetworkAttachment(target="bridge"))
    one = container(ContainerSpec(), config=ContainerConfig(task=TaskSpec(networks=joined)), networks=(front,))
    source = "{{range $n, $v := .NetworkSettings.Networks}}{{$n}}={{$v.IPAddress}}/{{.IPPrefixLen}} {{end}}"
    assert shown(one, source) == "bridge=172.17.0.2/32 front=10.0.1.5/24 "
    assert (
        shown(one, "{{json .NetworkSettings.Networks.front.DNSNames}}")
        == f'["db","pg","{default_task_hostname("a" * 25)}"]'
    )
    host = ContainerConfig(task=TaskSpec(networks=(NetworkAttachment(target="host"),)))
    source = "{{.HostConfig.NetworkMode}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{.MacAddress}}{{end}}"
    assert shown(container(ContainerSpec(), config=host, address="192.0.2.7"), source) == "host 192.0.2.7"


def test_stopped_container_shows_only_its_static_address() -> None:
    front = ContainerNetwork("id1", "front", "10.0.1.5", ("pg",), subnet="10.0.1.0/24", gateway="10.0.1.1")
    config = ContainerConfig(task=TaskSpec(networks=(NetworkAttachment(target="id1", address="10.0.1.5"),)))
    for status in (ContainerStatus.CREATED, ContainerStatus.RESTARTING, EXITED):
        one = container(ContainerSpec(), state=ContainerState(status=status), config=config, networks=(front,))
        place = container_document(one, {})["NetworkSettings"]["Networks"]["front"]
        assert [place[name] for name in ("IPAddress", "Gateway", "MacAddress", "IPPrefixLen")] == ["", "", "", 0]
        assert (place["IPAMConfig"], place["Aliases"]) == ({"IPv4Address": "10.0.1.5"}, ["pg"])


def test_port_without_protocol_defaults_to_tcp() -> None:
    """Some images have such, and who asks for a container by hand writes them."""
    given = json.dumps({"ExposedPorts": {"5432": {}, "81": {}}})
    one = msgspec.structs.replace(
        DB, config=msgspec.structs.replace(DB.config, given=given), inherited=InheritedConfig(ports=("5432", "9187"))
    )
    assert shown(one, "{{json .Config.ExposedPorts}}") == '{"5432/tcp":{},"81/tcp":{},"9187/tcp":{}}'
    assert shown(one, "{{range $port, $_ := .NetworkSettings.Ports}}{{$port}} {{end}}") == "5432/tcp 81/tcp 9187/tcp "


def test_annotations_are_shown_and_the_terminal_size_is_applied() -> None:
    host = {"Annotations": {"a": "b"}, "ConsoleSize": [24, 80]}
    config = parse_container_request(JsonObject({"Image": "box", "Tty": True, "HostConfig": host})).config
    assert (config.host_config.terminal_width, config.host_config.terminal_height) == (80, 24)
    assert shown(msgspec.structs.replace(DB, config=config), "{{json .HostConfig.Annotations}}") == '{"a":"b"}'


def test_container_list_entry() -> None:
    row = container_summary(DB, 100.0)
    assert row["Names"] == ["/db"]
    assert row["Command"] == "/entry postgres -c 'max_connections = 9'"
    assert row["Created"] == 80
    assert row["Ports"] == [
        {"IP": "0.0.0.0", "PrivatePort": 5432, "PublicPort": 5432, "Type": "tcp"},
        {"PrivatePort": 9187, "Type": "tcp"},
    ]
    assert (row["State"], row["Status"], row["Labels"]["tier"]) == ("running", "Up 10 seconds", "mine")
    assert (row["HostConfig"], list(row["NetworkSettings"]["Networks"])) == ({"NetworkMode": "bridge"}, ["bridge"])


def test_ps_row() -> None:
    ports = (PortBinding(target=80, port=8080), PortBinding(target=53, port=53, transport=UDP, address="10.0.0.1"))
    one = container(ContainerSpec(), ports=ports, inherited=InheritedConfig(), config=ContainerConfig(TaskSpec()))
    row = container_row(one, 100.0)
    assert (row["ID"], row["Command"], row["Networks"]) == ("a" * 12, '"/entry postgres -c …"', "bridge")
    assert row["Ports"] == "0.0.0.0:8080->80/tcp, 10.0.0.1:53->53/udp"
    assert container_row(one, 100.0, no_trunc=True)["Command"] == "\"/entry postgres -c 'max_connections = 9'\""
    assert container_row(DB, 100.0)["Ports"] == "0.0.0.0:5432->5432/tcp, 9187/tcp"


def test_mac_address_can_be_set_on_the_container() -> None:
    asked = {"Image": "web", "MacAddress": "02:42:ac:11:00:0a", "HostConfig": {"NetworkMode": "lan"}}
    found = parse_container_request(JsonObject(asked))
    assert [one.mac_address for one in found.config.task.networks] == ["02:42:ac:11:00:0a"]
    assert found.warnings == ()
    on_bridge = parse_container_request(JsonObject({"Image": "web", "MacAddress": "02:42:ac:11:00:0a"}))
    assert "has no effect on the default bridge network" in on_bridge.warnings[0]


def test_network_disabled_attaches_to_none() -> None:
    found = parse_container_request(JsonObject({"Image": "web", "NetworkDisabled": True}))
    assert [one.target for one in found.config.task.networks] == ["none"]
