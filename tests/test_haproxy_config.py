"""The configuration that decides whether an upgrade restarts HAProxy."""

import re
import subprocess
import sys

import pytest

from scripts.cluster import ROOT
from scripts.cluster.release import RELEASES, export_sources, python_for
from swarmpy.worker.edge.config import Listener, render_config

RENDER = """
import sys
from swarmpy.worker.edge.config import Listener, render_config
listeners = [Listener("0.0.0.0", 80, False), Listener("::", 443, True)]
print(render_config(listeners, max_open_files=9000, user=(1, 1), public_https_port=int(sys.argv[1])))
"""


@pytest.mark.needs("git-history")
@pytest.mark.parametrize("public_port", ["0", "443"], ids=["routes", "proxy-protocol"])
def test_an_upgrade_from_the_last_release_does_not_restart_haproxy(tmp_path, public_port):
    """Both releases must want the same file, so that neither the upgrade nor its rollback replaces anything."""
    export_sources(RELEASES[max(RELEASES)], tmp_path, "swarmpy", "manager", "worker")
    arguments = ("-E", "-c", RENDER, public_port)
    released = subprocess.check_output([python_for(tmp_path), *arguments], cwd=tmp_path, text=True)
    current = subprocess.check_output([sys.executable, *arguments], cwd=ROOT, text=True)
    assert current == released


def test_no_two_sections_share_a_name():
    """HAProxy refuses that from 3.3 on, and the older versions that most tests run on do not even warn."""
    text = render_config([Listener("0.0.0.0", 80, False)], max_open_files=9000, user=None, public_https_port=443)
    names = re.findall(r"^(?:defaults|frontend|backend|listen) (\S+)", text, re.MULTILINE)
    assert len(names) == len(set(names))
