"""Tests that the networking modules are imported lazily."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_link_modules_are_not_imported_without_networked_tasks() -> None:
    heavy = (
        "swarmpy.worker.network.link.messages",
        "swarmpy.worker.network.host_network",
        "swarmpy.worker.machine.netfilter.sock",
    )
    loaded = "swarmpy.worker.runtime, swarmpy.worker.membership.member, swarmpy.worker.network.networks"
    code = f"import sys, {loaded}; print(sys.modules.keys() & {heavy})"
    run = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert run.stdout == "set()\n"
