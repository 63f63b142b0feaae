"""What `run` makes and takes on this machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.cli.container.sources import IdFile, make_directories
from swarmpy.errors import SwarmError


def test_missing_directories_are_made(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    make_directories([f"{tmp_path}/new/er:/x", f"{tmp_path}/file:/y:ro", "volume:/z", "/anonymous"])
    assert (tmp_path / "new" / "er").is_dir()
    with pytest.raises(SwarmError, match="file/below is not there and cannot be made: not a directory"):
        make_directories([f"{tmp_path}/file/below:/x"])


def test_what_cannot_be_looked_at_is_for_the_node_to_find() -> None:
    make_directories([f"/{'a' * 300}:/x"])


def test_a_directory_never_takes_the_place_of_dockers_socket() -> None:
    make_directories(["/var/lib/docker/swarmpy-makes-none:/x"])
    assert not Path("/var/lib/docker/swarmpy-makes-none").exists()


def test_the_file_of_an_id_is_new(tmp_path: Path) -> None:
    name = str(tmp_path / "id")
    IdFile(name).write("abc")
    assert Path(name).read_text() == "abc"
    with pytest.raises(SwarmError, match="is there already"):
        IdFile(name)
    IdFile(None).write("abc")
    with pytest.raises(SwarmError, match="abc was made, but"):
        IdFile(str(tmp_path / "no" / "id")).write("abc")
