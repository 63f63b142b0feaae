"""Whatever a user types, parsers finish in work proportional to its length, and either accept it or refuse it."""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

import msgspec
import pytest

from swarmpy.model.cluster import constraints
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    PortSpec,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import ModeKind, MountType
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.placeholders import NAMES, expand
from swarmpy.parsing import mounts, ports
from swarmpy.parsing.dockerfile import image_uses
from swarmpy.registry.reference import parse_reference
from swarmpy.util import units
from swarmpy.util.template import TemplateStepBudget
from tests.support.steps import count_steps

STEPS_PER_BYTE = 300
FIELDS = dict.fromkeys(NAMES, "1")
TEMPLATE = (
    "{{",
    "}}",
    " ",
    '"',
    "(",
    ")",
    "|",
    "\n",
    ".",
    "$",
    "print ",
    "{{if .}}",
    "{{range $}}",
    "{{end}}",
    "{{$}}",
)
NUMBER = ("9", "0", ".", "e", "-", "²", " ", "s", "m", "1e999999")
PARSERS = {
    "template": (lambda text: expand(text, FIELDS, {"a": "b"}, steps=TemplateStepBudget(len(text))), TEMPLATE),
    "constraint": (
        lambda text: constraints.parse(f"node.labels.a{text}").holds("a" * 60),
        ("==", "!=", " ", "*", "a", "a*", "|", "\\", "<"),
    ),
    "duration": (units.parse_duration_s, NUMBER),
    "memory": (units.parse_memory_bytes, NUMBER),
    "cpus": (units.parse_nano_cpus, NUMBER),
    "image": (parse_reference, ("a", "/", ":", "@", ".", "-", "_", "9", "[", "]")),
    "port": (ports.parse_publish, ("9", "1", "²", ":", "-", "/", ",", "=", "target=", "published=", '"')),
    "mount": (
        partial(mounts.parse_mount, base_dir=Path("/")),
        ("type=", "target=/", "tmpfs", ",", '"', "=", "volume-opt=", "tmpfs-size=", "9"),
    ),
    "dockerfile": (
        lambda text: list(image_uses(text, {}, ())),
        ("ARG a=", "$a", "${a:-", "\n", "FROM ", "\\", "#", "=", "<<a "),
    ),
}


def pumped(seeded, tokens, length):
    """Return a prefix, a short piece repeated to about `length`, and a suffix: the shape of most worst cases."""
    prefix, piece, suffix = ("".join(seeded.choices(tokens, k=seeded.randint(least, 3))) for least in (0, 1, 0))
    return prefix + piece * (length // len(piece)) + suffix


@pytest.mark.parametrize("name", PARSERS)
def test_work_per_byte_is_bounded(name):
    parse, tokens = PARSERS[name]
    seeded = random.Random(name)
    for _ in range(25):
        text = pumped(seeded, tokens, 5000)
        count_steps(lambda text=text: parse(text), limit=STEPS_PER_BYTE * len(text))


SPEC = ServiceSpec(
    name="web",
    labels={"a": "b"},
    mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, schedule=Schedule("* * * * *", "UTC")),
    endpoint=EndpointSpec(ports=(PortSpec(target=80, address="10.0.0.1"),)),
    task=TaskSpec(
        container=ContainerSpec(
            image="web",
            env=("A=b",),
            hosts=("a:10.0.0.1",),
            healthcheck=Healthcheck(test=("HTTP", ":80/")),
            mounts=(Mount(type=MountType.TMPFS, target="/a", options={"size": "1m", "uid": "1"}),),
            secrets=(FileReference("key"),),
            isolation=Isolation(device_rules=("c 1:1 r",)),
        ),
        placement=Placement(constraints=("node.ip==10.0.0.0/8",), preferences=("spread=node.labels.a",)),
        networks=(NetworkAttachment("net", aliases=("a",)),),
        log_driver=LogDriver("syslog", {"tag": "a", "syslog-address": "udp://a:1", "env-regex": "a"}),
    ),
)


def variants(value, change):
    """Yield copies of a JSON-like value, in each of which `change` has replaced one part."""
    yield from change(value)
    if isinstance(value, dict):
        for key, item in value.items():
            yield from ({**value, key: one} for one in variants(item, change))
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from ([*value[:index], one, *value[index + 1 :]] for one in variants(item, change))


def test_validation_is_bounded_for_every_long_text_and_list():
    seeded = random.Random(1)

    def enlarge(value):
        if isinstance(value, str):
            yield from ("9" * 5000, value + pumped(seeded, (*TEMPLATE, *NUMBER, "/", ",", "*"), 5000))
        elif isinstance(value, list | tuple) and value:
            yield value * 250

    assert validate_service(SPEC) == []
    for document in variants(msgspec.to_builtins(SPEC), enlarge):
        spec = msgspec.convert(document, ServiceSpec)
        limit = STEPS_PER_BYTE * len(msgspec.msgpack.encode(spec))
        count_steps(lambda spec=spec: validate_service(spec), limit=limit, refusals=())


def problems(labels=(), placement=(), **container):
    task = TaskSpec(container=ContainerSpec(image="web", **container), placement=Placement(constraints=placement))
    return "; ".join(map(str, validate_service(ServiceSpec(name="web", labels=dict(labels), task=task))))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"env": ("A={{" + " " * 100_000 + "x",)}, ""),
        ({"env": ("A=" + "{{" * 50_000,)}, ""),
        ({"env": ("A=b",) * 10_001}, "env: has 10001 entries: the maximum is 10000"),
        ({"env": ("A=" + "{{range $}}" * 6 + "{{end}}" * 6,) * 2000}, "steps"),
        ({"env": ("A={{.Service.Labels.a}}",) * 5000, "labels": {"a": "x" * 100_000}}, "5000000 characters"),
        ({"hostname": "{{range $}}" * 8 + "{{end}}" * 8}, "hostname: the templates take more than 1000 steps"),
        ({"placement": ("node.labels.a==" + "a*" * 5000,)}, "the maximum is 8192"),
        ({"workdir": "/\ud800"}, "not valid UTF-8"),
    ],
)
def test_limits_of_a_spec(fields, message):
    found = problems(**fields)
    assert message in found if message else not found
