"""Local volumes: created on first use, kept until removed, and not lost when their record is corrupt."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.trees import OnError, remove_tree
from swarmpy.worker.volume import user_files
from swarmpy.worker.volume.store import VolumeStore
from tests.support.clock import FakeClock


@pytest.fixture
def volumes(tmp_path: Path) -> VolumeStore:
    return VolumeStore(tmp_path, FakeClock())


def test_volume_is_created_once(volumes: VolumeStore) -> None:
    assert volumes.list() == []
    made = volumes.ensure("data", labels={"a": "b"})
    assert (made.name, made.labels, made.created_at) == ("data", {"a": "b"}, 1000.0)
    assert volumes.ensure("data", labels={"c": "d"}) == made
    assert volumes.list() == [volumes.get("data")] == [made]


@pytest.mark.parametrize("name", ["", ".", "..", "../x", "a/b", "-a", "a" * 256, "a b"])
def test_invalid_names_are_rejected(volumes: VolumeStore, name: str) -> None:
    with pytest.raises(SwarmError) as caught:
        volumes.ensure(name)
    assert caught.value.code is Code.INVALID_ARGUMENT
    with pytest.raises(SwarmError) as caught:
        volumes.get(name)
    assert caught.value.code is Code.NOT_FOUND


def test_volume_recreated_during_removal_keeps_its_data(volumes: VolumeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """A large one takes minutes to delete; meanwhile its stack may be deployed anew."""
    volumes.ensure("data")
    (volumes.data_dir("data") / "old").touch()
    new = volumes.data_dir("data") / "new"

    def slowly(path: Path, on_error: OnError) -> None:
        volumes.ensure("data")
        new.touch()
        remove_tree(path, on_error)

    monkeypatch.setattr(user_files, "remove_tree", slowly)
    volumes.remove("data")
    assert [*volumes.data_dir("data").iterdir()] == [new]
    assert [volume.name for volume in volumes.list()] == ["data"]


def test_interrupted_removal_is_hidden_and_swept(
    volumes: VolumeStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volumes.ensure("data")
    with monkeypatch.context() as killed:
        killed.setattr(user_files, "remove_tree", lambda *_: None)
        volumes.remove("data")
    assert volumes.list() == []
    volumes.ensure("other")
    volumes.sweep()
    assert [path.name for path in (tmp_path / "volumes").iterdir()] == ["other"]


def test_remove_deletes_only_that_volumes_data(volumes: VolumeStore) -> None:
    for name in ("one", "two"):
        volumes.ensure(name)
        (volumes.data_dir(name) / "file").write_text("x")
    volumes.remove("one")
    assert [volume.name for volume in volumes.list()] == ["two"]
    with pytest.raises(SwarmError, match="no volume 'one'"):
        volumes.remove("one")


def begun(volumes: VolumeStore, name: str) -> Path:
    """Return where a volume's first content is put, with some of it there."""
    volumes.ensure(name)
    place = volumes.begin_populate(name)
    assert place is not None
    assert list(place.iterdir()) == []
    (place / "deep").mkdir()
    (place / "deep" / "file").write_text("image")
    (place / "other").write_text("image")
    place.chmod(0o750)
    return place


def test_initial_content_is_populated_once_and_completely(volumes: VolumeStore) -> None:
    begun(volumes, "new")  # the worker was killed over it
    data = volumes.data_dir("new")
    assert list(data.iterdir()) == []
    mounted = data.stat().st_ino
    begun(volumes, "new")
    volumes.finish_populate("new")
    assert (data / "deep" / "file").read_text() == "image"
    assert (data.stat().st_mode & 0o777, data.stat().st_ino) == (0o750, mounted)
    assert volumes.begin_populate("new") is None
    assert sorted(path.name for path in data.parent.iterdir()) == ["_data", "volume.json"]


def test_empty_volume_is_repopulated_only_for_a_new_container(volumes: VolumeStore) -> None:
    volumes.ensure("data")
    volumes.begin_populate("data")
    volumes.finish_populate("data")
    assert volumes.begin_populate("data") is None
    assert volumes.begin_populate("data", again=True) is not None
    (volumes.data_dir("data") / "file").touch()
    assert volumes.begin_populate("data", again=True) is None


def test_data_written_after_an_interrupted_populate_is_kept(volumes: VolumeStore) -> None:
    begun(volumes, "restored")
    data = volumes.data_dir("restored")
    (data / "file").write_text("backup")
    assert volumes.begin_populate("restored") is None
    assert [path.name for path in data.iterdir()] == ["file"]
    assert sorted(path.name for path in data.parent.iterdir()) == ["_data", "volume.json"]


def test_container_may_write_while_the_volume_is_populated(volumes: VolumeStore) -> None:
    begun(volumes, "shared")
    (volumes.data_dir("shared") / "other").write_text("container")
    volumes.finish_populate("shared")
    assert (volumes.data_dir("shared") / "other").read_text() == "container"
    assert (volumes.data_dir("shared") / "deep" / "file").read_text() == "image"


def test_fully_staged_content_is_not_copied_again(volumes: VolumeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    place = begun(volumes, "new")
    data = volumes.data_dir("new")
    rename, moved = Path.rename, list[Path]()

    def interrupted(path: Path, target: Path) -> Path:
        if moved:
            raise OSError("killed")
        if target.parent == data:
            moved.append(target)
        return rename(path, target)

    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", interrupted)
        with pytest.raises(OSError, match="killed"):
            volumes.finish_populate("new")
    assert list(data.iterdir()) == moved
    assert volumes.begin_populate("new") is None
    assert sorted(path.name for path in data.iterdir()) == ["deep", "other"]
    assert volumes.get("new").filled
    assert not place.exists()


def test_non_empty_volume_is_not_populated(volumes: VolumeStore) -> None:
    volumes.ensure("used")
    (volumes.data_dir("used") / "file").write_text("x")
    assert volumes.begin_populate("used") is None
    assert volumes.get("used").filled
    assert (volumes.data_dir("used") / "file").read_text() == "x"


def test_corrupt_record_loses_no_data(volumes: VolumeStore, tmp_path: Path) -> None:
    volumes.ensure("data")
    (volumes.data_dir("data") / "file").write_text("x")
    (tmp_path / "volumes" / "data" / "volume.json").write_text("{")
    assert volumes.get("data").filled  # never filled again, over what it holds
    assert (volumes.data_dir("data") / "file").read_text() == "x"


def test_volumes_directory_is_private(tmp_path: Path) -> None:
    """A container's root can leave a program there that whoever runs it is root."""
    (tmp_path / "volumes").mkdir(mode=0o711)  # of an earlier release
    VolumeStore(tmp_path, FakeClock())
    assert (tmp_path / "volumes").stat().st_mode & 0o777 == 0o700
    (tmp_path / "volumes").rmdir()
    VolumeStore(tmp_path, FakeClock()).ensure("data")
    assert (tmp_path / "volumes").stat().st_mode & 0o777 == 0o700


def test_initial_content_is_synced_before_it_is_used(volumes: VolumeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[tuple[list[str], bool]] = []

    def note(directory: Path) -> None:
        synced.append(([path.name for path in directory.iterdir()], volumes.get("new").filled))

    monkeypatch.setattr("swarmpy.worker.volume.store.sync_file_system", note)
    for name in ("new", "empty"):
        volumes.ensure(name)
        place = volumes.begin_populate(name)
        assert place is not None
        if name == "new":
            (place / "index.html").write_text("hello")
        volumes.finish_populate(name)
        assert volumes.get(name).filled
    assert synced == [(["index.html"], False)]
