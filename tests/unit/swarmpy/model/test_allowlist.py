"""Tests of the classification of spec fields, and of the syntax of exceptions."""

import typing

import msgspec
import pytest

from swarmpy.engine_api.projects import PROJECT_FIELDS
from swarmpy.errors import Code, SwarmError
from swarmpy.model.allowlist.exceptions import ExceptionKind, Exceptions, parse_allow
from swarmpy.model.allowlist.fields import SPEC_FIELDS, Fields, find_needs
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec


def structs_in(annotation):
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        yield annotation
        for field in msgspec.structs.fields(annotation):
            yield from structs_in(field.type)
    for argument in typing.get_args(annotation):
        yield from structs_in(argument)


@pytest.mark.parametrize(
    ("root", "allow_list"),
    [
        *((root, SPEC_FIELDS) for root in (NetworkSpec, SecretSpec, ConfigSpec)),
        (ContainerConfig, PROJECT_FIELDS),
    ],
)
def test_every_spec_field_is_classified(root, allow_list):
    for struct in structs_in(root):
        fields = allow_list.get(struct, Fields())
        assert sorted((*fields.permitted, *fields.refused)) == sorted(struct.__struct_fields__), (
            f"decide whether each field of {struct.__name__} can reach the node or another stack, and list it in "
            "swarmpy/model/allowlist/fields.py (for standalone containers: swarmpy/engine_api/projects.py)"
        )


@pytest.mark.parametrize("root", [ServiceSpec, NetworkSpec, ContainerConfig])
def test_structs_are_nested_only_where_the_check_finds_them(root):
    for struct in structs_in(root):
        for field in msgspec.structs.fields(struct):
            nested = next(structs_in(field.type), None)
            assert nested is None or field.type in (nested, nested | None, tuple[nested, ...]), field


def test_an_unclassified_field_is_refused_unless_it_has_its_default():
    allow_list = {**SPEC_FIELDS, ContainerSpec: Fields("image")}
    spec = ServiceSpec(task=TaskSpec(container=ContainerSpec(image="web", tty=True)))
    assert [need.path for need in Exceptions(["privileged"]).unmet(find_needs(spec, allow_list))] == [
        "task.container.tty"
    ]


def test_exceptions_are_normalized():
    given = ["bind=/srv/shop/, cap=cap_net_admin", "host=*.Bücher.example.,managers,managers"]
    stored = ("bind=/srv/shop", "cap=NET_ADMIN", "host=*.xn--bcher-kva.example", "managers")
    assert parse_allow(given) == parse_allow(stored) == stored


@pytest.mark.parametrize(
    "text",
    [
        *("", "ports=80", "port", "port=0", "port=70000", "port=9-1", "port=80,443", "port=８０", "managers=false"),
        *("bind=", "bind=srv", "bind=/srv/../etc", "bind=//srv", "bind=/srv/a*", "bind=/srv/*/data", "bind=/{{.X}}"),
        *("host=*shop.example", "host=a.*.example", "host=a..b", "cap=ROOT", "network=a*b", "secret=a\nb"),
        f"secret={'a' * 300}",
        ",".join(f"port={number}" for number in range(1, 102)),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_exceptions_are_rejected(text):
    with pytest.raises(SwarmError) as raised:
        parse_allow([text])
    assert raised.value.code is Code.INVALID_ARGUMENT


@pytest.mark.parametrize(
    ("text", "kind", "allowed", "refused"),
    [
        ("bind=/srv/shop", ExceptionKind.BIND, ["/srv/shop"], ["/srv/shop2", "/srv/shop/a", "/srv", "/srv/shop/.."]),
        (
            "bind=/srv/*",
            ExceptionKind.BIND,
            ["/srv/a"],
            ["/srv", "/srv/", "/srv/..", "/srv/a/link", "/srv/{{.Task.ID}}"],
        ),
        ("bind=/srv", ExceptionKind.BIND_READ_ONLY, ["/srv"], ["/etc"]),
        ("bind-ro=/srv", ExceptionKind.BIND, [], ["/srv"]),
        ("port=8000-8099", ExceptionKind.PORT, ["8000", "8099"], ["7999", "8100", "auto"]),
        ("port=auto", ExceptionKind.PORT, ["auto"], ["30000"]),
        (
            "host=*.shop.example",
            ExceptionKind.HOST,
            ["a.shop.example", "*.shop.example"],
            ["shop.example", "myshop.example"],
        ),
        (
            "host=shop.example",
            ExceptionKind.HOST,
            ["shop.example"],
            ["*.shop.example", "shop.example.org", "*.example"],
        ),
        ("secret=shared_*", ExceptionKind.SECRET, ["shared_a"], ["shared", "bank_shared_a"]),
        ("secret=*", ExceptionKind.CONFIG, [], ["a"]),
        ("future=*", ExceptionKind.PRIVILEGED, [], [""]),
    ],
)
def test_what_an_exception_matches(text, kind, allowed, refused):
    assert [value for value in (*allowed, *refused) if Exceptions([text]).allow(kind, value)] == allowed
