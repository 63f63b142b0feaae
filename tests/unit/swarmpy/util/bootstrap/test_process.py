"""Tests of the exclusive lock on a subdirectory of the state directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.bootstrap.process import lock_directory


def test_second_process_is_rejected_until_the_lock_is_released(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.util.bootstrap.process.LOCK_TIMEOUT_S", 0.0)
    folder = tmp_path / "manager"
    with lock_directory(folder):
        with pytest.raises(SwarmError) as caught, lock_directory(folder):
            pass
        assert (caught.value.code, caught.value.message) == (
            Code.FAILED_PRECONDITION,
            f"{folder} is in use by another process",
        )
    with lock_directory(folder):
        pass


def test_error_names_the_directory_that_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "manager").write_bytes(b"")
    with (
        pytest.raises(SwarmError, match=f"cannot use {tmp_path / 'manager'}: File exists"),
        lock_directory(tmp_path / "manager"),
    ):
        pass
