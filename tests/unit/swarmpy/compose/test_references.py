"""`links`, `volumes_from`, and service names with dots."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.tree import parse
from swarmpy.compose.selection import select_services
from swarmpy.errors import SwarmError


def read(**services: str) -> ConvertedStack:
    listed = ", ".join(f"{name}: {{image: x, {body}}}" for name, body in services.items())
    return convert(parse(f"{{services: {{{listed}}}, volumes: {{v: }}}}", "c.yaml"), "s", directory=Path(), environ={})


def names(stack: ConvertedStack) -> list[tuple[str, ...]]:
    return [service.spec.task.networks[0].aliases for service in stack.services]


def test_link_gives_the_other_service_an_alias() -> None:
    found = read(web="links: ['db:mysql', db, 'db:db']", cron="links: ['db:mysql']", db="")
    assert (names(found), found.remarks) == ([("web",), ("cron",), ("db", "mysql")], ())


@pytest.mark.parametrize(
    ("links", "reason"),
    [
        ("'db:web'", "web also stands for web; connect to db"),
        ("'db:store', 'web:store'", "store also stands for web; connect to db"),
        ("'gone:store'", "there is no service gone"),
        ("gone", "there is no service gone"),
        ("'db:a b'", "'a b' is not a"),
    ],
)
def test_link_that_cannot_be_an_alias_warns(links: str, reason: str) -> None:
    found = read(web=f"links: [{links}]", db="")
    assert names(found) == [("web",), ("db",)]
    assert f"services.web.links[0] is ignored: {reason}" in found.remarks[0]


@pytest.mark.parametrize(
    ("web", "volumes", "expected"),
    [
        ("volumes_from: [app]", "'v:/a', '/etc/b:/b:ro'", [("s_v", "/a", False), ("/etc/b", "/b", True)]),
        ("volumes_from: ['app:ro']", "'v:/a:rw'", [("s_v", "/a", True)]),
        ("volumes_from: ['app:ro']", "{type: volume, source: v, target: /a}", [("s_v", "/a", True)]),
        ("volumes_from: ['app:rw']", "'v:/a', /anonymous, {type: tmpfs, target: /t}", [("s_v", "/a", False)]),
        ("volumes_from: [app], volumes: ['/own:/a/']", "'v:/a', '/b:/b'", [("/own", "/a", False), ("/b", "/b", False)]),
    ],
)
def test_volumes_from_adds_the_mounts_that_have_a_source(web: str, volumes: str, expected) -> None:
    found = read(web=web, app=f"volumes: [{volumes}]")
    mounts = found.services[0].spec.task.container.mounts
    assert [(mount.source, mount.target.rstrip("/"), mount.read_only) for mount in mounts] == expected
    assert (found.services[0].volumes_from, found.remarks) == (("app",), ())


@pytest.mark.parametrize(
    ("entry", "app", "message"),
    [
        ("app", "volumes: [/anonymous]", "app lists no named volume"),
        ("app", "volumes: 'v:/a'", "app lists no named volume"),
        ("container:app", "volumes: ['v:/a']", "name the services that list the volumes themselves"),
        ("app", "volumes: ['v:/a'], volumes_from: [web]", "name the services that list the volumes themselves"),
    ],
)
def test_volumes_from_is_rejected_if_data_would_be_missing(entry: str, app: str, message: str) -> None:
    with pytest.raises(SwarmError, match=message):
        read(web=f"volumes_from: ['{entry}']", app=app)


def test_a_name_with_dots_stays_the_name_in_the_file_and_in_dns() -> None:
    found = read(**{"laravel.test": "", "web": "depends_on: [laravel.test]"})
    assert [service.spec.name for service in found.services] == ["s_laravel-test", "s_web"]
    assert (names(found)[0], found.services[1].after) == (("laravel.test",), ("laravel.test",))
    for name in ("laravel.test", "laravel-test", "s_laravel-test"):
        assert [service.short for service in select_services(found, [name]).services] == ["laravel.test"]


@pytest.mark.parametrize("services", [("a.b", "a-b"), ("a.b-c", "a-b.c")])
def test_names_that_differ_only_in_dots_are_rejected(services) -> None:
    with pytest.raises(SwarmError, match="is not a service name"):
        read(**dict.fromkeys(services, ""))
