"""Tests that syslog, GELF and fluentd messages match Docker's."""

from __future__ import annotations

import gzip
import json
import time
import zlib
from collections.abc import Iterator

import msgspec
import pytest

from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.model.logs.receivers import TCP, TLS
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.sending.encoders import (
    GELF_DATAGRAM_BYTES,
    fluentd_encoder,
    gelf_encoder,
    split_chunks,
    syslog_encoder,
)
from swarmpy.worker.logs.sending.source import LogSource

AT = 1_785_000_000.25
ID = "3g2etuwz9vl38eyg46j3h6l9t"
SOURCE = LogSource(ID, "web", "sha256:abc", "web:2", ("httpd", "-f"), AT, {"team": "blue"}, {"OS": "linux"})
OUT = LogLine(AT, Stream.STDOUT, b"hello\n")
ERR = LogLine(AT, Stream.STDERR, b"oh\n")


def random_bytes(count: int) -> bytes:
    return b"\x07" * count


@pytest.fixture(autouse=True)
def _utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("options", "protocol", "message"),
    [
        ({}, "", "<27>Jul 25 17:20:00 3g2etuwz9vl3[9]: oh\n"),
        ({"syslog-format": "rfc3164", "syslog-facility": "local0"}, "", "<131>Jul 25 17:20:00 h 3g2etuwz9vl3[9]: oh\n"),
        ({"syslog-format": "rfc5424", "tag": "t"}, "udp", "<27>1 2026-07-25T17:20:00Z h t 9 t - oh\n"),
        ({"syslog-format": "rfc5424micro", "tag": "t"}, TLS, "47 <27>1 2026-07-25T17:20:00.250000Z h t 9 t - oh\n"),
    ],
)
def test_syslog(options: dict[str, str], protocol: str, message: str) -> None:
    encode = syslog_encoder(SOURCE, options, hostname="h", pid=9, protocol=protocol)
    assert encode(ERR) == [message.encode()]
    assert encode(OUT)[0].partition(b">")[0][-2:] != encode(ERR)[0].partition(b">")[0][-2:]


def test_gelf() -> None:
    options = {"labels": "team", "env": "OS"}
    encode = gelf_encoder(SOURCE, options, hostname="h", random_bytes=random_bytes)
    [message] = encode(ERR)
    assert json.loads(gzip.decompress(message)) == {
        "version": "1.1",
        "host": "h",
        "short_message": "oh",
        "timestamp": AT,
        "level": 3,
        "_container_id": ID,
        "_container_name": "web",
        "_image_id": "sha256:abc",
        "_image_name": "web:2",
        "_command": "httpd -f",
        "_tag": "3g2etuwz9vl3",
        "_created": "2026-07-25T17:20:00.250000Z",
        "_team": "blue",
        "_OS": "linux",
    }
    assert encode(LogLine(AT, Stream.STDOUT, b"\n")) == []
    [streamed] = gelf_encoder(SOURCE, {}, hostname="h", random_bytes=random_bytes, protocol=TCP)(OUT)
    assert json.loads(streamed.removesuffix(b"\0"))["level"] == 6
    [packed] = gelf_encoder(SOURCE, {"gelf-compression-type": "zlib"}, hostname="h", random_bytes=random_bytes)(OUT)
    assert json.loads(zlib.decompress(packed))["short_message"] == "hello"


def test_long_gelf_messages_are_chunked() -> None:
    options = {"gelf-compression-type": "none"}
    encode = gelf_encoder(SOURCE, options, hostname="h", random_bytes=random_bytes)
    datagrams = encode(LogLine(AT, Stream.STDOUT, b"x" * PART_BYTES))
    assert {d[:10] for d in datagrams} == {b"\x1e\x0f" + b"\x07" * 8}
    assert [tuple(d[10:12]) for d in datagrams] == [(number, 12) for number in range(12)]
    assert max(map(len, datagrams)) <= GELF_DATAGRAM_BYTES
    assert json.loads(b"".join(d[12:] for d in datagrams))["short_message"] == "x" * PART_BYTES
    assert split_chunks(b"x" * 1_000_000, random_bytes) == []


def test_fluentd() -> None:
    options = {"tag": "docker.{{.Name}}", "labels": "team", "fluentd-request-ack": "true"}
    [message] = fluentd_encoder(SOURCE, options, random_bytes=random_bytes)(OUT)
    record = {"container_id": ID, "container_name": "/web", "source": "stdout", "log": "hello", "team": "blue"}
    chunk = {"chunk": "BwcHBwcHBwcHBwcHBwcHBw=="}
    assert msgspec.msgpack.decode(message) == ["docker.web", int(AT), record, chunk]


def test_fluentd_marks_fragments_of_a_long_line() -> None:
    encode = fluentd_encoder(SOURCE, {"fluentd-sub-second-precision": "true"}, random_bytes=random_bytes)
    rows = [encode(LogLine(AT, Stream.STDOUT, data))[0] for data in (b"x" * PART_BYTES, b"end\n", b"next\n")]
    found = [msgspec.msgpack.decode(row) for row in rows]
    assert found[0][1] == msgspec.msgpack.Ext(0, int(AT).to_bytes(4, "big") + (250_000_000).to_bytes(4, "big"))
    parts = [{k: v for k, v in row[2].items() if k.startswith("partial")} for row in found]
    line = {"partial_message": "true", "partial_id": "07" * 32}
    assert parts == [
        line | {"partial_ordinal": "1", "partial_last": "false"},
        line | {"partial_ordinal": "2", "partial_last": "true"},
        {},
    ]


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ('{{.Name}}-{{ .ID }}/{{index .ContainerLabels "team"}}{{index .ContainerLabels "no"}}', "Web.1-abc/blue"),
        ("{{.ContainerName}} {{lower .Name}} {{.ContainerLabels.team}}", "/Web.1 web.1 blue"),
        ('{{with split .ImageName ":"}}{{join . "_"}}{{end}}', "shop_2"),
    ],
)
def test_a_tag_is_a_go_template(template: str, expected: str) -> None:
    source = LogSource("abc", "Web.1", image_name="shop:2", labels={"team": "blue"})
    assert source.tag({"tag": template}) == expected
