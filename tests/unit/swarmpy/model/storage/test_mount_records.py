"""Tests of the record that describes each mount, and of the rules that must agree with it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.compose.removals import find_removals
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, Placement, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType, VolumeAffinity
from swarmpy.model.storage.backup import Omission
from swarmpy.model.storage.changes.renames import contested_mounts
from swarmpy.model.storage.image_volumes import with_image_volumes
from swarmpy.model.storage.mount_records import Exemption, Locality, Origin, Sharing, mounts_of
from swarmpy.model.workload.second_tries import gets_second_tries
from swarmpy.model.workload.service import Service

DAILY = BackupPolicy(schedule="0 3 * * *")


def volume(source: str = "data", **options: str) -> Mount:
    return Mount(type=MountType.VOLUME, source=source, target="/data", driver_options=options)


def bind(source: str) -> Mount:
    return Mount(type=MountType.BIND, source=source, target="/data")


def service(*mounts: Mount, replicas: int = 1, affinity: VolumeAffinity = VolumeAffinity.DEFAULT) -> ServiceSpec:
    task = TaskSpec(container=ContainerSpec(image="app", mounts=mounts), placement=Placement(volume_affinity=affinity))
    return ServiceSpec(name="app", task=task, mode=ServiceMode(replicas=replicas))


@pytest.mark.parametrize(
    ("mount", "locality", "exemption", "omission"),
    [
        (volume(), Locality.STATE, None, None),
        (replace(volume(), read_only=True), Locality.STATE, Exemption.READ_ONLY, None),
        (volume(""), Locality.STATE, Exemption.ENDS_WITH_TASK, None),
        (volume("data-{{.Task.ID}}"), Locality.STATE, Exemption.ENDS_WITH_TASK, None),
        (replace(volume(), driver="rexray"), Locality.PLUGIN, Exemption.REMOTE, Omission.DRIVER),
        (volume(type="nfs", device=":/export"), Locality.FILE_SERVER, Exemption.REMOTE, Omission.FILE_SERVER),
        (volume(type="cifs", device="//nas/share"), Locality.FILE_SERVER, Exemption.REMOTE, Omission.FILE_SERVER),
        (volume(type="ext4", device="/dev/sdb"), Locality.DEVICE, None, Omission.DRIVER),
        (volume(type="tmpfs", device="tmpfs"), Locality.MEMORY, Exemption.NO_DATA, Omission.DRIVER),
        (volume(type="none", device="/srv/data", o="bind"), Locality.NODE_PATH, None, None),
        (bind("/srv/data"), Locality.NODE_PATH, None, None),
        (bind("/var/log"), Locality.NODE_PATH, None, Omission.SYSTEM_PATH),
        (replace(bind("/etc/ssl"), read_only=True), Locality.NODE_PATH, Exemption.READ_ONLY, None),
        (bind("/etc/localtime"), Locality.NODE_PATH, Exemption.NO_DATA, Omission.SYSTEM_PATH),
        (bind("/var/run/docker.sock"), Locality.NODE_PATH, Exemption.NO_DATA, Omission.SYSTEM_PATH),
        (Mount(type=MountType.TMPFS, target="/data"), Locality.MEMORY, Exemption.ENDS_WITH_TASK, Omission.DRIVER),
    ],
)
def test_mount_is_described(mount: Mount, locality: Locality, exemption: Exemption, omission: Omission) -> None:
    mounts = mounts_of(service(mount).task)
    (record,) = mounts.all
    assert (record.locality, record.exemption, record.omission) == (locality, exemption, omission)
    assert mounts.followed == (() if exemption else (record,))


@pytest.mark.parametrize(
    ("spec", "directories", "expected"),
    [
        (service(volume()), (), None),
        (service(volume(), replicas=3), (), Exemption.REPLICATED),
        (service(volume("data-{{.Task.Slot}}"), replicas=3), (), None),
        (replace(service(volume(), replicas=3), backup=DAILY), (), None),
        (service(volume(), replicas=3, affinity=VolumeAffinity.REQUIRE), (), None),
        (service(volume(), affinity=VolumeAffinity.PREFER), (), Exemption.PREFERRED),
        (service(volume(), affinity=VolumeAffinity.NONE), (), Exemption.IGNORED),
        (service(bind("/srv/data/")), (), Exemption.UNCONFIRMED),
        (service(bind("/srv/data/")), ("/srv/data",), None),
    ],
)
def test_whether_a_mount_holds_a_replica(spec: ServiceSpec, directories: tuple[str], expected: Exemption) -> None:
    (record,) = mounts_of(spec.task).all
    assert record.exemption_for(spec, directories) is expected


def test_old_task_waits_unless_the_update_declares_its_data_disposable() -> None:
    (old,) = mounts_of(service(volume()).task).all
    assert old.holds(service(volume(), affinity=VolumeAffinity.REQUIRE))
    assert not old.holds(service(volume(), affinity=VolumeAffinity.PREFER))


def test_only_mounts_that_all_tasks_see_alike_are_shareable() -> None:
    reader = replace(volume(), target="/copy", read_only=True)
    spec = service(volume(), reader, volume("own-{{.Node.ID}}"), bind("/srv/data"))
    mounts = mounts_of(with_image_volumes(spec, ["/var/lib/app"]).task)
    assert (mounts.all[-1].origin, mounts.all[-1].sharing) == (Origin.IMAGE, Sharing.REPLICA)
    assert mounts.shareable.keys() == {"data", "/srv/data"}
    assert [record.mount for record in mounts.shareable_with().values()] == [volume()]


def test_volume_of_one_task_holds_no_replica() -> None:
    stored = Service(id="1", spec=service(volume("data-{{.Task.ID}}")))
    assert not stored.holding_mounts()
    assert gets_second_tries(stored)


def test_second_writer_is_found_however_the_path_is_written() -> None:
    assert contested_mounts(service(bind("/srv/db/")), service(bind("/srv/db"))) == [bind("/srv/db/")]


def test_directory_that_loses_its_backups_is_a_removal_although_the_volume_keeps_them() -> None:
    both = service(volume(), replace(bind("/srv/uploads"), target="/uploads"))
    saver = replace(service(volume()), name="saver", backup=DAILY)
    (removal,) = find_removals([replace(both, backup=DAILY)], [both, saver], prune=False)
    assert removal.settings == ["the backup schedule"]
