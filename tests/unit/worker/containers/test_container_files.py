"""What a container has changed, as its layer tells it, and what its files are called outside."""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

import pytest

from swarmpy.worker.containers.container_files import changes, look_at, pack


@pytest.fixture
def layers(tmp_path: Path) -> tuple[Path, Path]:
    """The container's own layer, and its image's with two files."""
    upper, lower = tmp_path / "upper", tmp_path / "lower"
    for directory in (upper, lower / "etc", lower / "srv"):
        directory.mkdir(parents=True)
    (lower / "srv" / "old").touch()
    return upper, lower


def test_what_is_new_and_what_is_not(layers: tuple[Path, Path]) -> None:
    upper, lower = layers
    for name in ("srv/old", "srv/new", "srv/a/deep"):
        (upper / name).parent.mkdir(parents=True, exist_ok=True)
        (upper / name).touch()
    found = changes(str(upper), (str(lower),))
    assert found == [("C", "/srv"), ("A", "/srv/a"), ("A", "/srv/a/deep"), ("A", "/srv/new"), ("C", "/srv/old")]


def test_what_the_node_mounts_in_etc_is_no_change(layers: tuple[Path, Path]) -> None:
    upper, lower = layers
    (upper / "etc").mkdir()
    (upper / "etc" / "hosts").touch()
    assert changes(str(upper), (str(lower),)) == []
    (upper / "etc" / "mine").touch()
    assert changes(str(upper), (str(lower),)) == [("C", "/etc"), ("A", "/etc/mine")]


def test_a_file_or_a_link_may_be_in_the_place_of_etc(layers: tuple[Path, Path]) -> None:
    upper, lower = layers
    (upper / "etc").symlink_to("elsewhere")
    assert changes(str(upper), (str(lower),)) == [("C", "/etc")]


@pytest.mark.parametrize(
    ("asked", "names"),
    [
        ("srv", ["srv", "srv/old"]),
        ("srv/", ["srv", "srv/old"]),
        ("srv/.", [".", "./old"]),
        ("srv/./", [".", "./old"]),
        ("way", ["way"]),
        ("way/", ["way", "way/old"]),
        ("way/.", [".", "./old"]),
    ],
)
def test_a_directory_or_what_is_in_it(layers: tuple[Path, Path], tmp_path: Path, asked: str, names: list[str]) -> None:
    _, lower = layers
    (lower / "way").symlink_to("srv")
    file = tmp_path / "out.tar"
    pack("web", f"{lower}/{asked}", os.open(file, os.O_WRONLY | os.O_CREAT), follow=False)
    with tarfile.open(file) as archive:
        assert archive.getnames() == names
    assert look_at("web", f"{lower}/{asked}", follow=False).name == names[0]


def test_the_root_is_what_is_in_it() -> None:
    assert look_at("web", "/", follow=False).name == "/"


@pytest.mark.parametrize("path", [".", "./", "/.", "/./", "etc/../."])
def test_the_root_is_named_as_the_client_has_named_it(path: str) -> None:
    assert look_at("web", path, follow=False).name == "."


def test_a_link_is_told_by_where_it_leads(layers: tuple[Path, Path]) -> None:
    _, lower = layers
    (lower / "way").symlink_to("srv/old")
    (lower / "further").symlink_to("way")
    assert look_at("web", f"{lower}/further", follow=False).link_target == f"{lower.resolve()}/srv/old"
