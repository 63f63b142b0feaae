"""Tests of network sysctls."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.worker.network.link import sysctl


def test_limits_are_raised_and_never_lowered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sysctl, "_ROOT", tmp_path)
    (tmp_path / "low").write_text("128\n")
    (tmp_path / "high").write_text("131072\n")
    sysctl.raise_to({"low": 8192, "high": 8192, "missing": 8192})
    assert {path.name: path.read_text().strip() for path in tmp_path.iterdir()} == {"low": "8192", "high": "131072"}


def test_unknown_sysctl_is_handled() -> None:
    assert sysctl.read("net.core.no_such_thing") is None
    sysctl.write({"net.core.no_such_thing": "1"}, missing_ok=True)
    with pytest.raises(SwarmError, match=r"no sysctl 'net.core.no_such_thing'"):
        sysctl.write({"net.core.no_such_thing": "1"})
