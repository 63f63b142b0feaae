"""The name of the snapshot that `swarmpy swarm upgrade` saves."""

from __future__ import annotations

from pathlib import Path

from swarmpy.cli.swarm.upgrade import unused_snapshot_path


def test_repeated_upgrade_keeps_the_earlier_snapshots(tmp_path: Path) -> None:
    for name in ("before-0.5.0.snapshot", "before-0.5.0-2.snapshot", "before-0.5.0-3.snapshot"):
        assert unused_snapshot_path(tmp_path, "0.5.0") == tmp_path / name
        (tmp_path / name).touch()
