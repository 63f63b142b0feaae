"""Parsing of ports, key-value pairs, ulimits and probes."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, Transport
from swarmpy.model.spec.service_spec import DeviceMapping, PortSpec, Ulimit
from swarmpy.model.states import RestartCondition
from swarmpy.parsing.choices import parse_choice
from swarmpy.parsing.pairs import merge_env, parse_env, parse_labels, read_env_file
from swarmpy.parsing.ports import (
    deduplicate_ports,
    parse_expose,
    parse_http_probe,
    parse_publish,
    parse_target,
    parse_tcp_probe,
    protocol_name,
)
from swarmpy.parsing.privileges import parse_device, parse_security_option
from swarmpy.parsing.ulimits import merge_ulimits, parse_ulimit

UDP, HTTP, HOST = Transport.UDP, AppProtocol.HTTP, PublishMode.HOST


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("8000", [PortSpec(target=8000)]),
        ("8080:8000", [PortSpec(target=8000, published=8080)]),
        ("8080:8000/udp", [PortSpec(target=8000, published=8080, transport=UDP)]),
        ("8080:8000/http", [PortSpec(target=8000, published=8080, app_protocol=HTTP)]),
        ("8080:8000,protocol=http", [PortSpec(target=8000, published=8080, app_protocol=HTTP)]),
        ("8080:8000/tcp,mode=host", [PortSpec(target=8000, published=8080, mode=HOST)]),
        (
            "published=8080,target=8000,protocol=udp,mode=host,name=dns",
            [PortSpec(target=8000, published=8080, transport=UDP, mode=HOST, name="dns")],
        ),
        ("target=8000", [PortSpec(target=8000)]),
        ("8080-8081:90-91", [PortSpec(target=90, published=8080), PortSpec(target=91, published=8081)]),
        ("90-91", [PortSpec(target=90), PortSpec(target=91)]),
        ("0:90", [PortSpec(target=90)]),
        ("10.0.0.5:8080:80", [PortSpec(target=80, published=8080, address="10.0.0.5")]),
        (":443:443", [PortSpec(target=443, published=443)]),
        ("127.0.0.1::80/udp", [PortSpec(target=80, address="127.0.0.1", transport=UDP)]),
        ("8080:80,address=0.0.0.0", [PortSpec(target=80, published=8080, address="0.0.0.0")]),
        ("8080-8081:90", [PortSpec(target=90, published=8080), PortSpec(target=90, published=8081)]),
        ("8080:80,proxy-protocol=v2", [PortSpec(target=80, published=8080, proxy_protocol=2)]),
    ],
)
def test_parse_published_ports(text: str, ports: list[PortSpec]) -> None:
    assert list(parse_publish(text)) == ports


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", 'invalid port "": a port is a number from 1 to 65535'),
        ("0", 'invalid port "0": a port is a number from 1 to 65535'),
        ("8080:", 'invalid port "": a port is a number'),
        ("8080:65536", 'invalid port "65536"'),
        ("²:1", 'invalid port "²"'),
        ("published=80", "it has no target port"),
        ("target=80,mode=bridge", 'invalid mode "bridge": use one of ingress, host'),
        ("80/sctp", 'invalid protocol "sctp": use one of tcp, udp, http'),
        ("80,nonsense", 'unknown option "nonsense"'),
        ("9-8", 'invalid range "9-8": it ends before it starts'),
        ("80:80:", 'invalid port "": a port is a number'),
        ("80,proxy-protocol=3", 'invalid proxy-protocol "3": use one of off, v1, v2'),
        ("1-3:1-2", 'the ranges "1-3" and "1-2" differ in length'),
    ],
)
def test_invalid_ports_are_rejected(text: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        parse_publish(text)
    assert sentence in caught.value.message


def test_exposed_ports_are_not_published() -> None:
    assert parse_expose("8000/http") == (PortSpec(target=8000, app_protocol=HTTP, publish=False),)
    assert [port.target for port in parse_expose("90-92")] == [90, 91, 92]


def test_parse_target_port() -> None:
    assert parse_target("80") == (80, Transport.TCP)
    assert parse_target("80/udp") == (80, UDP)
    with pytest.raises(SwarmError, match='invalid protocol "x"'):
        parse_target("80/x")


def test_protocol_names_round_trip() -> None:
    for text in ("80/tcp", "80/udp", "80/http"):
        (port,) = parse_publish(text)
        assert protocol_name(port) == text.partition("/")[2]


def test_parse_labels_and_environment_variables() -> None:
    assert parse_labels(["a=1", "b", "c=x=y"]) == {"a": "1", "b": "", "c": "x=y"}
    with pytest.raises(SwarmError, match="it has no key"):
        parse_labels(["=1"])
    assert parse_env(["A=1", "HOME", "NOPE", "A=2"], {"HOME": "/h"}) == ("A=2", "HOME=/h")
    with pytest.raises(SwarmError, match="use KEY=value"):
        parse_env(["A B=1"], {})
    assert merge_env(["A=1", "B=2", "C=3"], ["B=9", "D=4"], ["C"]) == ("A=1", "B=9", "D=4")


def test_read_env_files(tmp_path: Path) -> None:
    file = tmp_path / "env"
    file.write_text("\ufeffA=1\n\n# comment\n  B = 2\nC\n", encoding="utf-8")
    with pytest.raises(SwarmError, match=rf'{file}:4: invalid environment variable "B = 2"'):
        read_env_file(file)
    file.write_text("A=1\n#\nC\n")
    assert read_env_file(file) == ["A=1", "C"]
    file.write_text('  A="$B" # c \f \nC=\\n\n')
    assert read_env_file(file) == ['A="$B" # c \f ', "C=\\n"]
    file.write_bytes(b"A=1\n\xff=1")
    with pytest.raises(SwarmError, match="line 2 has a character that is neither UTF-8 nor UTF-16: save it"):
        read_env_file(file)


def test_parse_ulimits() -> None:
    assert parse_ulimit("nofile=1024:2048") == Ulimit(name="nofile", soft=1024, hard=2048)
    assert parse_ulimit("noFile=5") == Ulimit(name="nofile", soft=5, hard=5)
    assert parse_ulimit("locks=5") == Ulimit(name="locks", soft=5, hard=5)
    assert parse_ulimit("nproc=5") == Ulimit(name="nproc", soft=5, hard=5)
    assert parse_ulimit("core=-1") == Ulimit(name="core", soft=-1, hard=-1)
    for text in ("nofile", "nofile=", "nofile=-2", "nofile=-1:5", "nofile=2:1", "zz=1"):
        with pytest.raises(SwarmError):
            parse_ulimit(text)
    merged = merge_ulimits([parse_ulimit("core=0"), parse_ulimit("nproc=1")], [parse_ulimit("nproc=2")], ["core"])
    assert merged == (Ulimit(name="nproc", soft=2, hard=2),)


def test_probes_default_to_the_first_port() -> None:
    ports = (PortSpec(target=8000), PortSpec(target=9000))
    assert parse_http_probe("/healthz", ports) == ("HTTP", ":8000/healthz")
    assert parse_http_probe(":9000/x", ports) == ("HTTP", ":9000/x")
    assert parse_http_probe("9000", ()) == ("HTTP", ":9000/")
    assert parse_tcp_probe("9000", ()) == ("TCP", ":9000")
    assert parse_tcp_probe("", ports) == ("TCP", ":8000")
    for wrong in ("healthz", ":x/y"):
        with pytest.raises(SwarmError, match="use /path or :PORT/path"):
            parse_http_probe(wrong, ports)
    with pytest.raises(SwarmError, match="the service has none"):
        parse_http_probe("/healthz", ())
    with pytest.raises(SwarmError, match="use a target port"):
        parse_tcp_probe("http", ())


def test_invalid_choice_lists_valid_values() -> None:
    assert parse_choice("on-failure", RestartCondition) is RestartCondition.ON_FAILURE
    with pytest.raises(SwarmError, match="use one of any, on-failure, none"):
        parse_choice("always", RestartCondition)


@pytest.mark.parametrize(
    ("text", "device"),
    [
        ("/dev/fuse", DeviceMapping(source="/dev/fuse")),
        ("/dev/fuse:rw", DeviceMapping(source="/dev/fuse", access="rw")),
        ("/dev/sda:/dev/disk/", DeviceMapping(source="/dev/sda", target="/dev/disk")),
        ("/dev/../dev/sda:/dev/sda:m", DeviceMapping(source="/dev/sda", access="m")),
    ],
)
def test_parse_devices(text: str, device: DeviceMapping) -> None:
    assert parse_device(text) == device


@pytest.mark.parametrize("text", ["", "fuse", "vendor.com/gpu=0", "/dev/a:b", "/dev/a:/dev/b:x", "/dev/a:/b:/c:r"])
def test_invalid_device_is_rejected(text: str) -> None:
    with pytest.raises(SwarmError):
        parse_device(text)


def test_parse_security_options(tmp_path: Path) -> None:
    def fields(text: str) -> dict[str, object]:
        return parse_security_option(text, tmp_path)

    assert fields("no-new-privileges") == fields("no-new-privileges=true") == {"no_new_privileges": True}
    assert fields("no-new-privileges:false") == {"no_new_privileges": False}
    assert fields("seccomp=unconfined") == {"seccomp": "unconfined"}
    assert fields("seccomp=builtin") == {"seccomp": ""}
    assert fields("apparmor=a:b") == {"apparmor": "a:b"}
    assert fields("label=disable") == {}
    (tmp_path / "p.json").write_text('{"a": 1}')
    assert fields("seccomp=p.json") == {"seccomp": '{"a":1}'}
    (tmp_path / "p.json").write_text("{")
    for wrong, words in {
        "seccomp=p.json": "it is not JSON",
        "seccomp=": "invalid security option",
        "no-new-privileges=maybe": "must be true or false",
        "systempaths=unconfined": "not supported yet",
        "label=type:x": "not supported yet",
        "No": "invalid security option",
    }.items():
        with pytest.raises(SwarmError, match=words):
            fields(wrong)


def test_redundant_ports_are_dropped() -> None:
    some, many, one = (parse_publish(text) for text in ("3000", "3000-3002", "8080:3000"))
    assert deduplicate_ports((*some, *many, *one)) == (*many, *one)
    assert deduplicate_ports((*parse_expose("80"), *parse_expose("80-81"))) == parse_expose("80-81")
    assert deduplicate_ports(one * 2) == one * 2  # which is said to be wrong
