"""This release's CLI with managers that are too old for it."""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts.cluster import Cluster
from tests.e2e.test_upgrade import SLEEP, old_cli, sources_of

pytestmark = [pytest.mark.e2e, pytest.mark.needs("git-history")]


@pytest.mark.parametrize("version", ["0.4.0", "0.8.0"])
async def test_the_cli_reads_an_old_swarm_but_does_not_change_it(
    version: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    async with Cluster(sources=sources_of(version, tmp_path_factory)) as cluster:
        [node] = cluster.nodes
        await old_cli(node, "service", "create", "--name", "web", *SLEEP)
        for command in ("node ls", "info", "version"):
            assert version in (await node.cli(*command.split())).out, command
        await node.cli("swarm", "snapshot", "save", str(tmp_path / "snapshot"))
        assert (tmp_path / "snapshot").stat().st_size > 0

        for command in ("service scale web=2", "service rm web", "swarm update --autolock"):
            refused = await node.cli(*command.split(), check=False)
            assert (refused.status, "run `swarmpy swarm upgrade` for the steps" in refused.err) == (1, True), refused
        assert [listed.service.spec.mode.replicas for listed in await node.client.services.list()] == [1]
