"""The removal of the temporary directories that killed uploads leave behind."""

import tempfile

from swarmpy.deploy.packing.scratch import scratch_directory


def test_only_a_directory_whose_lock_was_released_is_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    for name in ("upload-killed/lock", "upload-of-an-older-release/layer", "other/lock"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).touch()
    with scratch_directory("upload-") as first, scratch_directory("upload-") as second:
        assert first.is_dir() and second.is_dir()
    assert {path.name for path in tmp_path.iterdir()} == {"upload-of-an-older-release", "other"}
