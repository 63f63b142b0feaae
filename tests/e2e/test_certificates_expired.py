"""Recovery of a swarm that was offline until all its certificates expired."""

from __future__ import annotations

import time

import msgspec
import pytest

from scripts.cluster import Cluster, Node, until
from swarmpy.backup.snapshot.reader import SnapshotFile
from swarmpy.errors import SwarmError
from swarmpy.model.states import NodeState
from swarmpy.security import identity as identities
from swarmpy.security.x509 import RootCaKeyPair, issue, new_csr_pem
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_managers

pytestmark = [pytest.mark.e2e]

DAY_S = 86400.0


def age(node: Node, root: RootCaKeyPair) -> None:
    """Give a node that is stopped the certificate that it would have had a hundred days ago."""
    held = identities.load(node.state_dir)
    assert held is not None
    then_s, lifetime_s = time.time() - 100 * DAY_S, 90 * DAY_S
    cert_pem = issue(root, new_csr_pem(held.key_pem), held.name, now_s=then_s, lifetime_s=lifetime_s)
    aged = msgspec.structs.replace(held, cert_pem=cert_pem, issued_at=then_s, expires_at=then_s + lifetime_s)
    identities.save(node.state_dir, aged)


@pytest.mark.parametrize("managers", [1, 3])
async def test_managers_recover_automatically_and_workers_rejoin(managers: int) -> None:
    async with Cluster(managers=managers, workers=1, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        file = cluster.root / "a.snap"
        await cluster.manager.cli("swarm", "snapshot", "save", str(file))
        with SnapshotFile(file) as snapshot:
            made = snapshot.header.cluster.root_ca
        await cluster.close()
        for node in reversed(cluster.nodes):
            node.terminate()
        for node in cluster.nodes:
            assert node.wait_stopped() == []
            age(node, RootCaKeyPair(made.cert_pem.encode(), made.key_pem.encode()))
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            await node.ready()
        await wait_for_managers(cluster, *cluster.managers)

        worker = cluster.workers[0]
        assert "run `swarmpy swarm leave` and join again" in (await worker.cli("info")).out
        await worker.cli("swarm", "leave")
        token = (await cluster.join_tokens()).worker
        await worker.cli("swarm", "join", "--token", token, cluster.join_address)
        joined = (await worker.client.node.info()).node_id

        async def is_ready() -> bool:
            try:
                rows = await cluster.list_nodes()
            except SwarmError:
                return False
            return any(row.id == joined and row.state is NodeState.READY for row in rows)

        await until(is_ready, what="the worker is there again")
