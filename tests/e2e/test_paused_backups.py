"""A paused backup is one instant, whether restic reads the mirror or, without space for that, the volume."""

import os
import subprocess

import pytest

from swarmpy.worker.backup import pause
from tests.e2e.test_volume_transfers import add_special_files, describe
from tests.support.paused_backups import MAPPED_COUNTER, BackedUpDirectory, counter_lead

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("root", "restic")]


@pytest.fixture(params=["disk", "tmpfs", "full disk", "whole copy"])
def directory(request, tmp_path, monkeypatch):
    """A mirror leaves 256 MiB free, so the small tmpfs has no room for one."""
    size = {"disk": "", "tmpfs": "1g", "full disk": "200m", "whole copy": "1g"}[request.param]
    if request.param != "whole copy":
        monkeypatch.setattr(pause, "MAX_COPIED_ENTRIES", 0)
    if size:
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", tmp_path], check=True)
    try:
        yield BackedUpDirectory(tmp_path, exclude=("cache", "**/*.tmp")), request.param != "full disk"
    finally:
        if size:
            subprocess.run(["umount", "--lazy", tmp_path], check=True)


async def test_mapped_files_are_saved_at_the_same_instant_as_the_others(directory):
    volume, has_mirror = directory
    (volume.data / "cache").mkdir()
    (volume.data / "kept/cache").mkdir(parents=True)
    for name in ("cache/page", "kept/cache/page", "kept/half.tmp"):
        (volume.data / name).write_text(name)
    async with volume.writer(MAPPED_COUNTER):
        restored = await volume.restore(await volume.save())
    assert counter_lead(restored) in (0, 1)
    names = {str(path.relative_to(restored)) for path in restored.rglob("*")}
    assert names == {"mapped", "plain", "kept", "kept/cache", "kept/cache/page"}
    assert (volume.data.parent / "_mirror").exists() == has_mirror and len(volume.pauses_s) == 1

    # The last writes have gone to a page that was dirty already.
    restored = await volume.restore(await volume.save())
    assert (restored / "mapped").read_bytes() == (volume.data / "mapped").read_bytes()


async def test_the_mirror_keeps_all_metadata_and_no_data(tmp_path, monkeypatch):
    volume = BackedUpDirectory(tmp_path)
    add_special_files(volume.data)
    (volume.data / "large").write_bytes(os.urandom(3_000_000))
    monkeypatch.setattr(pause, "MAX_COPIED_BYTES", 1 << 30)
    # The volume is copied whole, then counts as large and gets stubs, and then counts as small again.
    for max_entries, snapshots in ((500, 2), (0, 6), (0, 8), (500, 6)):
        monkeypatch.setattr(pause, "MAX_COPIED_ENTRIES", max_entries)
        assert describe(await volume.restore(await volume.save())) == describe(volume.data)
        assert len(list(tmp_path.glob("target/volume-v/snapshots/*"))) == snapshots  # the last three backups stay
    assert len(volume.pauses_s) == 4
    assert (volume.data.parent / "_mirror/_data/large").stat().st_blocks == 0
