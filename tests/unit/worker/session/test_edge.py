"""Tests of the removal of routes from a node that has left its cluster."""

from __future__ import annotations

from pathlib import Path

from swarmpy.daemon import haproxy
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.session.edge import erase_routes
from tests.support.supervisor import run_fake_supervisor


async def test_haproxy_is_stopped_if_the_previous_worker_only_deleted_its_configuration(tmp_path: Path) -> None:
    node_env = NodeEnvironment(tmp_path, "127.0.0.1", "127.0.0.1", "w1", "boot")
    async with run_fake_supervisor(tmp_path) as supervisor:
        await erase_routes(node_env)
        assert not supervisor.asked.is_set()
        (tmp_path / "run" / haproxy.CONFIG).parent.mkdir()
        await erase_routes(node_env)
        assert supervisor.asked.is_set()
