"""The contributor's quick start, pasted into a shell in one go."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.netlab import NetworkLab
from tests.support.pages import ROOT, blocks

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables", "curl")]


def test_quick_start_runs_a_service(tmp_path: Path) -> None:
    block = next(block for block in blocks("CONTRIBUTING.md") if "swarmpyd --addr" in block.text)
    pasted = "".join(f"{command.text}\n" for command in block.commands())
    folder = tmp_path / "swarmpy"
    folder.mkdir()
    (folder / "examples").symlink_to(ROOT / "examples")
    (folder / ".venv").symlink_to(Path(sys.executable).parents[1])
    environ = {**os.environ, "SWARMPY_STATE_DIR": str(tmp_path / "state")}
    with NetworkLab(tmp_path) as lab:
        # The shell reads its commands one by one, as it does from a terminal: who reads what follows takes it away.
        shell = ["nsenter", f"--net={lab.namespace('machine').path}", "bash"]
        done = subprocess.run(
            shell,
            input=f"{pasted}kill %1; wait\n",
            cwd=folder,
            env=environ,
            capture_output=True,
            text=True,
            timeout=120,
            check=True,
        )
    assert "service: web\n" in done.stdout, done.stderr + done.stdout
