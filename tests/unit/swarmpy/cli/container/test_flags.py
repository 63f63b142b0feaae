"""Conversion of `run` flags to a container config, and container output formatting."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from swarmpy.cli.container.config_builder import build_container_config
from swarmpy.cli.container.flags import RUN_FLAGS
from swarmpy.cli.container.run import attached_streams
from swarmpy.cli.flags.values import FlagValues
from swarmpy.docker_json.container import container_document
from swarmpy.docker_json.filters import matches_name
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.container import (
    Container,
    ContainerConfig,
    HostConfig,
    PortBinding,
    RestartKind,
    RestartRule,
)
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.parsing.bindings import parse_binding, parse_restart
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, DetachKeyDetector, parse_detach_keys
from swarmpy.parsing.mounts import parse_mount, parse_tmpfs, parse_volume

HERE = Path("/here")
UDP = Transport.UDP


def config(**values: object) -> ContainerConfig:
    return build_container_config(FlagValues(values, RUN_FLAGS), "web:1", ("run",), environ={"FROM": "env"}, here=HERE)


def test_flags_set_config_fields() -> None:
    made = config(
        env=("A=1", "FROM", "GONE"), volume=("data:/d:ro", "./x:/x"), publish=("8080:80",), memory="64m",
        cpus="0.5", restart="on-failure:3", interactive=True, entrypoint="/my app/run", stop_timeout="-1", rm=False,
        health_cmd="true", health_interval="5s", label=("a=b",), tmpfs=("/t:size=1m",),
    )  # fmt: skip
    spec = made.task.container
    assert (spec.image, spec.command, spec.args) == ("web:1", ("/my app/run",), ("run",))
    assert spec.env == ("A=1", "FROM=env", "GONE")
    assert spec.stop_grace_period_s == -1.0
    assert [(m.type, m.source, m.target, m.read_only) for m in spec.mounts] == [
        (MountType.VOLUME, "data", "/d", True),
        (MountType.BIND, "/here/x", "/x", False),
        (MountType.TMPFS, "", "/t", False),
    ]
    assert spec.healthcheck is not None and spec.healthcheck.test == ("CMD-SHELL", "true")
    assert (made.task.limits.memory_bytes, made.task.limits.nano_cpus) == (64 << 20, 500_000_000)
    assert made.restart == RestartRule(RestartKind.ON_FAILURE, 3)
    assert made.ports == (PortBinding(target=80, port=8080),)
    assert (made.open_stdin, made.stdin_once) == (True, True)


def test_cgroup_limit_flags_set_config_fields() -> None:
    made = config(
        memory="64m", memory_swap="-1", memory_reservation="8m", memory_swappiness="10", cpu_shares="512",
        cpuset_cpus="0-1", oom_kill_disable=True,
    )  # fmt: skip
    assert (made.task.limits.memory_bytes, made.task.reservations.memory_bytes) == (64 << 20, 8 << 20)
    assert made.fitting == HostConfig(cpu_shares=512, cpus="0-1", swap_bytes=-1, swappiness=10, no_oom_kill=True)
    with pytest.raises(SwarmError, match="Minimum memoryswap limit should be larger than memory limit"):
        config(memory="64m", memory_swap="32m")


def test_bare_env_flag_unsets_variable_but_env_file_entry_does_not(tmp_path: Path) -> None:
    (tmp_path / "env").write_text("GONE\nFROM\nA=file\n")
    made = config(env_file=(str(tmp_path / "env"),), env=("A=1", "TZ"))
    assert made.task.container.env == ("FROM=env", "A=1", "TZ")


def test_pids_limit_zero_and_minus_one_mean_unlimited() -> None:
    assert config(pids_limit="-1").task.limits.pids == config(pids_limit="0").task.limits.pids == 0


def test_expose_volume_driver_and_domainname_flags() -> None:
    assert config(expose=("80",)).ports == ()
    made = config(
        expose=("80", "53/udp"), publish_all=True, volume_driver="nas", volume=("a:/a", "/b:/b"), domainname="x"
    )
    assert made.ports == (PortBinding(target=80), PortBinding(target=53, transport=UDP))
    assert [mount.driver for mount in made.task.container.mounts] == ["nas", ""]
    assert config(volume_driver="local", volume=("a:/a",)).task.container.mounts[0].driver == ""
    assert made.task.container.sysctls == {"kernel.domainname": "x"}


@pytest.mark.parametrize(
    ("attach", "interactive", "streams"),
    [
        ((), False, "stderr stdout"),
        ((), True, "stderr stdin stdout"),
        (("STDOUT",), False, "stdout"),
        (("stdout",), True, "stdin stdout"),
        (("stdin",), True, "stdin"),
    ],
)
def test_attach_flags_select_streams(attach: tuple[str, ...], interactive: bool, streams: str) -> None:
    given = FlagValues({"attach": attach, "interactive": interactive}, RUN_FLAGS)
    assert " ".join(sorted(attached_streams(given))) == streams


def test_empty_entrypoint_overrides_the_image() -> None:
    assert config(entrypoint="").task.container.command == ("",)
    assert config().task.container.command == ()


def test_isolation_flags_are_applied_and_shown_by_inspect(tmp_path: Path) -> None:
    (tmp_path / "p.json").write_text('{ "defaultAction": "SCMP_ACT_ALLOW" }')
    made = config(
        device=("/dev/fuse", "/dev/sda:/dev/disk:r"), device_cgroup_rule=("c 1:* r",), shm_size="1m", pid="host",
        security_opt=("no-new-privileges", f"seccomp={tmp_path / 'p.json'}", "apparmor=mine", "label=disable"),
    )  # fmt: skip
    shown = container_document(Container(id="a", name="b", config=made), {})["HostConfig"]
    assert shown["Devices"] == [
        {"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/fuse", "CgroupPermissions": "rwm"},
        {"PathOnHost": "/dev/sda", "PathInContainer": "/dev/disk", "CgroupPermissions": "r"},
    ]
    assert shown["SecurityOpt"] == [
        "no-new-privileges",
        'seccomp={"defaultAction":"SCMP_ACT_ALLOW"}',
        "apparmor=mine",
    ]
    assert (shown["Privileged"], shown["DeviceCgroupRules"], shown["ShmSize"]) == (False, ["c 1:* r"], 1 << 20)
    assert (shown["PidMode"], shown["IpcMode"]) == ("host", "")


@pytest.mark.parametrize(
    ("values", "sentence"),
    [
        ({"pid": "container:a"}, 'invalid argument "container:a" for "--pid": use one of default, private, host'),
        ({"device": ("fuse",)}, "must start with an absolute path"),
        ({"security_opt": ("seccomp=/no/such",)}, "cannot read the seccomp profile /no/such: No such file"),
        ({"volume": ("/a:/x",), "tmpfs": ("/x",)}, "duplicate mount point: /x"),
        ({"no_healthcheck": True, "health_cmd": "x"}, "conflicts"),
        ({"restart": "often"}, "--restart"),
        ({"memory": "much"}, "--memory"),
    ],
)
def test_invalid_flags_raise_usage_errors(values: dict[str, object], sentence: str) -> None:
    with pytest.raises(click.UsageError, match=sentence):
        config(**values)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("80", [(80, 0, Transport.TCP, "")]),
        ("8080:80/udp", [(80, 8080, UDP, "")]),
        ("127.0.0.1::80", [(80, 0, Transport.TCP, "127.0.0.1")]),
        ("0.0.0.0:1:2", [(2, 1, Transport.TCP, "")]),
        ("8000-8001:80-81", [(80, 8000, Transport.TCP, ""), (81, 8001, Transport.TCP, "")]),
    ],
)
def test_parse_port_bindings(text: str, found: list[tuple[int, int, Transport, str]]) -> None:
    assert [(b.target, b.port, b.transport, b.address) for b in parse_binding(text)] == found


def test_host_port_range_with_single_target() -> None:
    assert parse_binding("9200-9202:80") == (PortBinding(target=80, port=9200, last=9202),)


@pytest.mark.parametrize(
    "text", ["", "x", "0", "70000", "1-3:1-2", "2-1:1-2", "a:1:2", "1:2:3:4", "80/sctp", "[::1]:1:2"]
)
def test_invalid_port_binding_is_rejected(text: str) -> None:
    with pytest.raises(SwarmError):
        parse_binding(text)


@pytest.mark.parametrize("text", ["maybe", "always:3", "on-failure:x", "no:1"])
def test_invalid_restart_policy_is_rejected(text: str) -> None:
    with pytest.raises(SwarmError):
        parse_restart(text)


def test_parse_mounts() -> None:
    assert parse_volume("/anonymous", HERE) == Mount(MountType.VOLUME, "", "/anonymous")
    assert parse_volume("../up:/u:rslave", HERE).options == {"propagation": "rslave"}
    assert parse_volume("../up:/u", HERE).source == "/up"
    found = parse_mount("type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=700", HERE)
    assert (found.type, found.options) == (MountType.TMPFS, {"size": "1m", "mode": "700"})
    assert parse_mount("src=v,dst=/v,readonly,volume-nocopy", HERE).options == {"nocopy": "true"}
    assert parse_mount("src=v,dst=/v,volume-subpath=logs/app", HERE).options == {"subpath": "logs/app"}
    assert parse_mount("type=bind,src=./html,dst=/h", HERE).source == str(HERE / "html")
    assert [parse_mount(f"src=v,dst=/v,ro={word}", HERE).read_only for word in ("True", "F")] == [True, False]
    assert parse_tmpfs("/t:ro").read_only
    for bad in ("a:b", ":/x", "a:/b:c:d", "a:/b:wat", "a/b:/x"):
        with pytest.raises(SwarmError, match=r"invalid volume|invalid mount"):
            parse_volume(bad, HERE)
    for bad in (
        "type=bind,target=/x",
        "target=x",
        "type=odd,target=/x",
        "type=bind,src=/a,target=/x,tmpfs-size=1",
        "a=b",
    ):
        with pytest.raises(SwarmError):
            parse_mount(bad, HERE)


def test_parse_volume_mount_options() -> None:
    options = 'volume-opt=type=nfs,"volume-opt=o=addr=10.0.0.9,rw",volume-opt=device=:/e'
    assert parse_mount(f"type=volume,src=x,dst=/d,volume-driver=local,{options}", HERE).driver_options == {
        "type": "nfs",
        "o": "addr=10.0.0.9,rw",
        "device": ":/e",
    }
    labels = "volume-label=a=b,volume-label=alone"
    assert parse_mount(f"src=x,dst=/d,{labels}", HERE).labels == {"a": "b", "alone": ""}
    for bad, said in (
        ("volume-opt=size=1g", "'size' is not an option"),
        ("volume-opt=type=nfs", "type and device must be set together"),
        ("volume-opt=type=none,volume-opt=device=/srv", "add o=bind"),
        ("volume-opt=type=none,volume-opt=o=bind,volume-opt=device=srv", "must start with /"),
        ('"volume-opt=type=nfs', "quote a whole item"),
        ("type=tmpfs,volume-label=a=b", "volume-label is not valid for this mount type"),
        ("type=tmpfs,volume-opt=type=nfs,volume-opt=device=:/e", "volume-opt is not valid for this mount type"),
    ):
        with pytest.raises(SwarmError, match=said):
            parse_mount(f"dst=/d,{bad}", HERE)


def test_detach_keys_are_detected_in_input() -> None:
    keys = DetachKeyDetector(parse_detach_keys(DEFAULT_DETACH_KEYS))
    assert keys.feed(b"ab\x10c") == (b"ab\x10c", False)
    assert keys.feed(b"x\x10") == (b"x", False)
    assert keys.feed(b"\x11rest") == (b"", True)
    assert DetachKeyDetector(b"").feed(b"\x10\x11") == (b"\x10\x11", False)
    for bad in ("ctrl-", "ctrl-1", "ab", "ctrl-p,"):
        with pytest.raises(SwarmError, match="unknown key"):
            parse_detach_keys(bad)


@pytest.mark.parametrize(
    ("wanted", "found"), [((), True), (("^web$",), True), (("^we$", "b"), True), (("^b",), False), (("db",), False)]
)
def test_names_are_filtered_by_regular_expressions(wanted: tuple[str, ...], found: bool) -> None:
    assert matches_name("web", wanted) is found


def test_invalid_name_filter_regex_is_rejected() -> None:
    with pytest.raises(SwarmError, match=r"invalid filter 'name=web\[': is not a regular expression: missing \]"):
        matches_name("web", ("web[",))
