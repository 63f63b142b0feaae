"""The configuration that decides whether an upgrade restarts HAProxy."""

import subprocess
import sys

import pytest

from scripts.cluster import ROOT
from scripts.cluster.release import RELEASES, export_sources, python_for
from swarmpy.worker.edge.config import is_equivalent_old_config

RENDER = """
from swarmpy.worker.edge.config import Listener, render_config
print(render_config([Listener("0.0.0.0", 80, False), Listener("::", 443, True)], max_open_files=9000, user=(1, 1)))
"""


@pytest.mark.needs("git-history")
def test_an_upgrade_from_the_last_release_does_not_restart_haproxy(tmp_path):
    """A restart fails requests. Even an edit of a comment causes one, unless the worker keeps the old rules."""
    export_sources(RELEASES[max(RELEASES)], tmp_path, "swarmpy", "manager", "worker")
    released = subprocess.check_output([python_for(tmp_path), "-E", "-c", RENDER], cwd=tmp_path, text=True)
    current = subprocess.check_output([sys.executable, "-E", "-c", RENDER], cwd=ROOT, text=True)
    assert current == released or is_equivalent_old_config(released, current)
    assert not is_equivalent_old_config(current, current), "or later edits would never take effect"
