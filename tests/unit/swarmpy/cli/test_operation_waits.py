"""A command whose operation waits for another one prints what it waits for."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.client.cluster import ClusterCalls
from swarmpy.model.cluster.node import DrainImpact
from swarmpy.model.features import LEVEL
from swarmpy.model.networking.mesh import MeshImpact, MeshPhase, MeshSpec, MeshStatus
from swarmpy.model.reports.operation import Operation
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer
from tests.unit.swarmpy.cli.test_interruption import returning

SAVED = BackupStatus(id="data", volume="data", target="main", latest=BackupPoint("1" * 8, size_bytes=1))
WAITING = Operation("backup/data", "backup", "volume data", "data", waits_for="waits for db.2 to be ready")


@pytest.fixture(autouse=True)
def without_delays(monkeypatch):
    monkeypatch.setattr("swarmpy.cli.polling.POLL_INTERVAL_S", 0.0)


def test_a_backup_prints_its_own_wait_once(manager, monkeypatch):
    polls = []

    async def list_operations(_):
        polls.append(None)
        return [WAITING, replace(WAITING, object_id="other", subject="volume other")]

    async def wait(*_):
        while len(polls) < 3:  # noqa: ASYNC110  # it counts the polls
            await asyncio.sleep(0)
        return [SAVED]

    monkeypatch.setattr("swarmpy.client.operations.Operations.list", list_operations)
    monkeypatch.setattr("swarmpy.client.backups.Backups.start", returning([SAVED]))
    monkeypatch.setattr("swarmpy.client.backups.Backups.wait", wait)
    outcome = manager("swarmpy backup run db")
    *waits, result = outcome.out.splitlines()
    assert waits == ["The backup of volume data waits for db.2 to be ready"]
    assert (result.startswith("Backed up volume data"), outcome.err) == (True, "")


def test_a_drain_waits_for_a_move_off_the_node_and_names_one_to_it(manager, monkeypatch):
    node_id = manager("swarmpy node ls -q").out.split()[0]
    outgoing = VolumeTransfer(id="out", volumes=("a",), node_id="other", old_node_id=node_id)
    incoming = VolumeTransfer(id="in", volumes=("b",), node_id=node_id, old_node_id="other")
    states = [outgoing, outgoing, replace(outgoing, step=TransferStep.ENDED)]

    async def list_transfers(*_, **__):
        return [states.pop(0) if len(states) > 1 else states[0], incoming]

    monkeypatch.setattr("swarmpy.client.transfers.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("swarmpy.client.transfers.Transfers.list", list_transfers)
    monkeypatch.setattr("swarmpy.client.nodes.Nodes.drain_impact", returning(DrainImpact()))
    monkeypatch.setattr("swarmpy.client.client.Client.drain", returning([]))
    wait, _, effect, _ = manager(f"swarmpy node drain --yes {node_id}").out.splitlines()
    assert wait.endswith(": waits for the move of volume a to end (copying)")
    assert effect == "  - the move of volume b to this node will be given up"


def test_a_conversion_prints_the_reboot_that_it_waits_for_and_fails_when_it_is_canceled(manager, monkeypatch):
    wait = "waits for the reboot of node n2 to end"
    get, polls = ClusterCalls.get, []

    async def list_operations(_):
        polls.append(None)
        return [Operation("conversion", "conversion", "the mesh", waits_for=wait, blocked_by="reboot/n2")]

    async def get_converting(self):
        found = await get(self)
        status = MeshStatus(phase=MeshPhase.PREPARING, is_canceled=bool(polls))
        spec = replace(found.cluster.spec, mesh=MeshSpec())
        return replace(found, cluster=replace(found.cluster, spec=spec, mesh_status=status, feature_level=LEVEL))

    monkeypatch.setattr("swarmpy.client.operations.Operations.list", list_operations)
    monkeypatch.setattr(ClusterCalls, "get", get_converting)
    monkeypatch.setattr(ClusterCalls, "check_mesh", returning(MeshImpact()))
    monkeypatch.setattr(ClusterCalls, "convert_to_mesh", returning(None))
    outcome = manager("swarmpy swarm update --mesh")
    assert f"The conversion to the mesh {wait}" in outcome.out.splitlines()
    assert (outcome.status, outcome.err.startswith("Error: the conversion to the mesh was canceled")) == (1, True)
