"""Document fragments that services and containers share."""

from __future__ import annotations

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import mount_document
from swarmpy.docker_json.mount_request import parse_mount_entry
from swarmpy.docker_json.volume import volume_document, volume_with_users
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import LocalVolume


def test_tmpfs_options_without_api_fields_are_listed() -> None:
    options = {"size": "10%", "mode": "1777", "uid": "5", "exec": "true"}
    found = mount_document(Mount(type=MountType.TMPFS, target="/t", options=options))
    assert found["TmpfsOptions"] == {"Mode": 0o1777, "Options": [["exec"], ["size", "10%"], ["uid", "5"]]}


def test_a_volume_names_its_driver() -> None:
    found = mount_document(Mount(type=MountType.VOLUME, source="v", target="/v", driver="nas"))
    assert found["VolumeOptions"] == {"DriverConfig": {"Name": "nas"}}


def test_volume_subpath_round_trips() -> None:
    mount = Mount(type=MountType.VOLUME, source="v", target="/v", options={"subpath": "logs"})
    found = mount_document(mount)
    assert found["VolumeOptions"] == {"Subpath": "logs"}
    assert parse_mount_entry(JsonObject(found)) == mount


def test_volume_document_has_only_docker_fields() -> None:
    one = LocalVolume(name="v", mountpoint="/v", used_by=("c1",))
    fields = {"CreatedAt", "Driver", "Labels", "Mountpoint", "Name", "Options", "Scope"}
    assert volume_document(one).keys() == fields
    assert volume_with_users(one).keys() == fields | {"UsedBy"}
