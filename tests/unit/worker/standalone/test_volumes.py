"""Docker's rules for the volumes that a container inherits, and for those that are removed with it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import Container, ContainerConfig, HostConfig, InheritedConfig
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.worker.executor.container.mounts import named_mounts
from swarmpy.worker.standalone.record import ContainerRecord
from swarmpy.worker.standalone.volumes import VolumeSource, parse_volumes_from, volumes_to_remove, with_volumes
from swarmpy.worker.volume.store import anonymous_name


def volume(target: str, source: str = "", **more) -> Mount:
    return Mount(type=MountType.VOLUME, source=source, target=target, **more)


def config(*mounts: Mount, **more) -> ContainerConfig:
    return ContainerConfig(task=TaskSpec(container=ContainerSpec(mounts=mounts)), **more)


def source(name: str, *mounts: Mount, image=(), inherited=(), read_only=False) -> VolumeSource:
    all_mounts = named_mounts(name, mounts, image)
    one = Container(
        id=name, name=name, config=config(*mounts), mounts=all_mounts, inherited=InheritedConfig(volumes=image)
    )
    return VolumeSource(one, inherited, read_only)


def test_mount_precedence_is_own_then_last_source_then_declared() -> None:
    first = source("a", volume("/own", "a1"), volume("/both", "a2"), volume("/declared", "a3", read_only=True))
    last = source("b", volume("/both", "b1"), read_only=True)
    asked = config(volume("/own", "mine"), volume("/declared"), declared_volumes=("/declared",))
    made, _ = with_volumes(asked, [first, last], ())
    found = {mount.target: (mount.source, mount.read_only) for mount in made.task.container.mounts}
    assert found == {"/own": ("mine", False), "/both": ("b1", True), "/declared": ("a3", True)}


def test_inherited_volumes_stay_anonymous_through_any_number_of_containers() -> None:
    other = source("a", volume("/named", "n"), volume("/far", "z-1"), image=("/data",), inherited=("z-1",))
    assert with_volumes(config(), [other], ())[1] == ("z-1", anonymous_name("a", "/data"))


def test_image_volumes_get_the_driver_and_anonymous_ones_the_labels() -> None:
    asked = config(volume("/a"), volume("/n", "n"), volume_driver="nas", volume_labels={"k": "v"})
    found = with_volumes(asked, [], ("/n", "/data"))[0].task.container.mounts
    assert found == (
        volume("/a", labels={"k": "v"}),
        volume("/n", "n"),
        volume("/data", driver="nas", labels={"k": "v"}),
    )


@pytest.mark.parametrize(
    ("auto_remove", "asked", "removes"),
    [(False, None, False), (False, False, False), (False, True, True), (True, None, True), (True, False, False)],
)
def test_only_rm_v_and_auto_remove_delete_anonymous_volumes(auto_remove: bool, asked, removes: bool) -> None:
    mounts = volume("/a"), volume("/named", "n"), volume("/far", "z-1")
    record = ContainerRecord(id="c", name="c", config=config(*mounts, auto_remove=auto_remove), image_id="i")
    record = replace(record, inherited_volumes=("z-1",), remove_volumes=asked)
    anonymous = ["z-1", anonymous_name("c", "/a"), anonymous_name("c", "/data")]
    assert volumes_to_remove(record, ("/data",)) == (anonymous if removes else [])


def test_shared_memory_volume_is_always_removed() -> None:
    shm = volume("/dev/shm", driver_options={"type": "tmpfs", "device": "tmpfs"})
    owner = ContainerRecord(id="c", name="c", config=config(shm), image_id="i")
    guest = replace(owner, id="d", config=config(replace(shm, source="c-1"), fitting=HostConfig(ipc_of="c")))
    assert (volumes_to_remove(owner, ()), volumes_to_remove(guest, ())) == ([anonymous_name("c", "/dev/shm")], ["c-1"])


@pytest.mark.parametrize("text", [":ro", "a:readonly", "a:ro,rw"])
def test_invalid_volumes_from(text: str) -> None:
    with pytest.raises(SwarmError, match="use CONTAINER, CONTAINER:ro or CONTAINER:rw"):
        parse_volumes_from(text)
