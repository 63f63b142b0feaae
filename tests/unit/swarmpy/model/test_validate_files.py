"""Tests of the validation of config and secret mounts."""

from __future__ import annotations

import pytest

from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, Mount, ServiceSpec, TaskSpec
from swarmpy.model.validate import validate_service


def problems(*configs: FileReference, mounts: tuple[Mount, ...] = ()) -> list[str]:
    container = ContainerSpec(image="web", configs=configs, mounts=mounts)
    return [str(one) for one in validate_service(ServiceSpec(name="web", task=TaskSpec(container=container)))]


def test_valid_files_are_accepted() -> None:
    volume = Mount(source="/srv", target="/etc/site")
    inside = FileReference(source="b", target="/etc/site/b.conf", uid="33", gid="33", mode=0)
    assert not problems(FileReference(source="a"), inside, mounts=(volume,)), "a file may be inside a mount"


@pytest.mark.parametrize(
    ("config", "sentence"),
    [
        (FileReference(source=""), "task.container.configs[0]: has no source: name the secret or config"),
        (
            FileReference(source="a", target="/etc/"),
            "task.container.configs[0]: '/etc/' is not a file path: use one such as /etc/app.conf",
        ),
        (
            FileReference(source="a", target="../a"),
            "task.container.configs[0]: '../a' is not a file path: use one such as /etc/app.conf",
        ),
        (
            FileReference(source="a", uid="www"),
            "task.container.configs[0]: the uid 'www' is not a number from 0 to 4294967294",
        ),
        (
            FileReference(source="a", gid="4294967295"),
            "task.container.configs[0]: the gid '4294967295' is not a number from 0 to 4294967294",
        ),
        (
            FileReference(source="a", mode=-1),
            "task.container.configs[0]: the mode -1 is out of range: use 0 to 37777777777",
        ),
    ],
)
def test_invalid_files_are_rejected(config: FileReference, sentence: str) -> None:
    assert problems(config) == [sentence]


def test_conflicting_targets_are_rejected() -> None:
    a, b = FileReference(source="a", target="/etc/x"), FileReference(source="b", target="etc/x")
    taken = "cannot both be at /etc/x: choose another target"
    assert problems(a, b) == [f"task.container: b and a {taken}"]
    assert problems(a, mounts=(Mount(source="/srv", target="/etc/x/"),)) == [f"task.container: a and a mount {taken}"]
    below = FileReference(source="c", target="/etc/x/y")
    for order in ((below, a), (a, below)):
        assert problems(*order) == ["task.container: c cannot be at /etc/x/y: /etc/x is a file, a"]
