"""What `service ps` advises for a task whose data is on a node that is down."""

import pytest
from msgspec.structs import replace

from swarmpy.cli.output.tasks import TaskListing
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.states import NodeState, VolumeAffinity
from tests.support.volume_swarm import database, three_nodes


@pytest.mark.parametrize("backup", [None, BackupPolicy()])
async def test_a_restore_is_offered_before_giving_up_data_that_has_backups(backup):
    async with three_nodes() as swarm:
        await swarm.deploy(replace(database(volume_affinity=VolumeAffinity.REQUIRE), backup=backup))
        await swarm.set_node("a", state=NodeState.DOWN)
        view, (task,) = swarm.store.view(), swarm.tasks("db")
        services, nodes = ({row.id: row for row in view.all(table)} for table in (SERVICES, NODES))
        before, release, _ = (
            TaskListing([task], services, nodes, {}).status_reason(task).partition("service abandon-data")
        )
        assert release and ("to restore it" in before) == (backup is not None)
