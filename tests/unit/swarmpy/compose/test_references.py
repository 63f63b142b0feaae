"""`links` and `volumes_from`."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.tree import parse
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
        ("'db:a b'", "'a b' is not a"),
    ],
)
def test_link_that_cannot_be_an_alias_warns(links: str, reason: str) -> None:
    found = read(web=f"links: [{links}]", db="")
    assert names(found) == [("web",), ("db",)]
    assert f"services.web.links[0] is ignored: {reason}" in found.remarks[0]


@pytest.mark.parametrize(
    ("entry", "volumes", "fix"),
    [
        ("app", "'v:/a', '/etc/b:/b:ro'", "add v:/a, /etc/b:/b:ro to the volumes of web"),
        ("app:ro", "'v:/a:rw'", "add v:/a:ro to the volumes of web"),
        ("app", "'v:/a', /anonymous", "mount a named volume in both"),
        ("container:app", "'v:/a'", "mount a named volume in both"),
    ],
)
def test_volumes_from_is_rejected_with_the_mounts_to_write(entry: str, volumes: str, fix: str) -> None:
    with pytest.raises(SwarmError) as caught:
        read(web=f"volumes_from: ['{entry}']", app=f"volumes: [{volumes}]")
    assert caught.value.message.endswith(f"the data would be missing: remove it, and {fix}")
