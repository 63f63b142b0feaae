"""The copies of a service that load a dump or test a backup: what they can reach, and which task counts."""

from msgspec.structs import replace

from swarmpy.manager.backups.loader import loader_task, restore_test_spec
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.storage.backup import BackupPoint, RestoredBackup
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from tests.support.store import put, running_store


async def test_a_rejected_task_is_skipped_but_one_that_waits_for_the_program_is_not():
    rejected = Task("rejected", "loader", 1, 1, "node", state=TaskState.REJECTED, status_reason=Reason.PROGRAM_FAULT)
    waiting = replace(rejected, id="waiting", created_at=1.0, state=TaskState.PREPARING)
    async with running_store() as store:
        await put(store, SERVICES, Service(id="loader", spec=ServiceSpec(name="db.restore-1", task=TaskSpec())))
        await put(store, TASKS, rejected)
        assert loader_task(store.view(), "loader") is None
        await put(store, TASKS, waiting)
        assert loader_task(store.view(), "loader").id == "waiting"


def test_a_restore_test_gets_no_real_data_no_socket_and_no_network():
    mounts = {
        "/var/lib/postgresql/data": "/srv/db",
        "/var/lib/postgresql/wal": "wal",
        "/var/run/postgresql": "sockets",
        "/var/run/docker.sock": "/var/run/docker.sock",
        "/run/secrets/password": "/srv/password",
        "/archive": "archive",
        "/replica": "replica{{.Task.Slot}}",
    }
    container = ContainerSpec(
        mounts=tuple(
            Mount(MountType.BIND if source.startswith("/") else MountType.VOLUME, source, target)
            for target, source in mounts.items()
        )
    )
    spec = ServiceSpec(name="db", task=TaskSpec(container=container, networks=(NetworkAttachment("host"),)))
    transfer = VolumeTransfer("t", backups=(RestoredBackup("db", "target", BackupPoint("point")),))
    task = restore_test_spec(spec, transfer, {"/srv/db": "staging"}).task
    assert [network.target for network in task.networks] == ["none"]
    assert {mount.target: (mount.source, mount.read_only) for mount in task.container.mounts} == {
        "/var/lib/postgresql/data": ("staging", False),
        "/var/lib/postgresql/wal": ("", False),
        "/var/run/postgresql": ("", False),
        "/run/secrets/password": ("/srv/password", True),
        "/archive": ("archive", True),
        "/replica": ("", False),
    }
