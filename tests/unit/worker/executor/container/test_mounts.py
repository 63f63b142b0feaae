"""Resolution of service and image mounts to sources on the node."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, Mount
from swarmpy.model.states import MountType
from swarmpy.parsing import engine_paths
from swarmpy.worker.executor.container.mounts import VolumeMount, bind_and_tmpfs_mounts, volume_mounts
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.volume.store import Volume, VolumeStore, anonymous_name
from tests.support.clock import FakeClock
from tests.support.container_tasks import task


def expand(text: str) -> str:
    return text.replace("{{slot}}", "3")


def resolved(tmp_path: Path, *mounts: Mount) -> tuple[BindMountSpec | TmpfsMountSpec, ...]:
    return tuple(bind_and_tmpfs_mounts(ContainerSpec(mounts=mounts), VolumeStore(tmp_path, FakeClock()), expand))


def test_bind_mounts_keep_their_options(tmp_path: Path) -> None:
    (tmp_path / "data-3").mkdir()
    source = f"{tmp_path}/data-{{{{slot}}}}"
    options = {"propagation": "rslave", "recursive": "disabled"}
    found = resolved(tmp_path, Mount(source=source, target="/d/{{slot}}/", read_only=True, options=options))
    assert found == (BindMountSpec(f"{tmp_path}/data-3", "/d/3", True, "rslave", "disabled"),)


def test_missing_source_is_rejected_with_dockers_message(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="bind source path does not exist: /no/such"):
        resolved(tmp_path, Mount(source="/no/such", target="/d"))


def test_docker_paths_are_remapped_to_this_node(tmp_path: Path) -> None:
    """Stack files of Traefik, Portainer or cAdvisor mount what Docker has of itself."""
    volumes = Mount(source="/var/lib/docker/volumes/", target="/v", read_only=True)
    assert resolved(tmp_path, volumes) == (BindMountSpec(f"{tmp_path}/volumes", "/v", read_only=True),)
    with pytest.raises(SwarmError, match="does not exist: /var/lib/docker/no-such"):
        resolved(tmp_path, Mount(source="/var/lib/docker/no-such", target="/v"))


@pytest.mark.parametrize("path", ["//var/run/docker.sock", "///var//run/docker.sock"])
def test_dockers_socket_is_recognized_however_it_is_spelled(path: str) -> None:
    assert engine_paths.map_engine_path(path) == engine_paths.NODE_DOCKER_SOCKET
    assert engine_paths.map_engine_path("//var/lib/docker/volumes") == "volumes"


def test_docker_socket_is_remapped_if_this_node_serves_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    theirs, ours = tmp_path / "theirs.sock", tmp_path / "run" / "docker.sock"
    monkeypatch.setattr(engine_paths, "DOCKER_SOCKET", str(theirs))
    asked = Mount(source=str(theirs), target="/var/run/docker.sock")
    theirs.touch()
    ours.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as served:
        served.bind(str(ours))
        assert resolved(tmp_path, asked) == (BindMountSpec(str(theirs), asked.target),), "a socket that nobody serves"
        served.listen()
        assert resolved(tmp_path, asked) == (BindMountSpec(str(ours), asked.target),)
        (tmp_path / "node.toml").write_text(f'[[docker.sockets]]\npath = "{theirs}"\n')
        assert resolved(tmp_path, asked) == (BindMountSpec(str(theirs), asked.target),), (
            "one of this node, with less rights"
        )


def test_tmpfs_has_its_options(tmp_path: Path) -> None:
    options = {"size": "1m", "mode": "0700", "exec": "true", "suid": "false", "uid": "5"}
    found = resolved(tmp_path, Mount(type=MountType.TMPFS, target="/t", options=options))
    assert found == (TmpfsMountSpec("/t", ("exec", "uid=5", "size=1048576"), 0o700),)
    found = resolved(tmp_path, Mount(type=MountType.TMPFS, target="/t", options={"size": "10%"}))
    assert found == (TmpfsMountSpec("/t", ("size=10%",)),)


def test_each_slot_has_a_volume_and_labels_of_its_own() -> None:
    volume = Mount(type=MountType.VOLUME, source="data-{{slot}}", target="/v", labels={"slot": "{{slot}}"})
    found = volume_mounts(task("t1", mounts=(volume,)), (), expand)
    assert found == [VolumeMount(Volume(name="data-3", labels={"slot": "3"}), "/v")]


@pytest.mark.parametrize(
    ("mount", "sentence"),
    [
        (Mount(source="{{slot}}", target="/v"), "the source '3' of the mount at /v is not an absolute path"),
    ],
)
def test_invalid_mounts_are_rejected(tmp_path: Path, mount: Mount, sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        resolved(tmp_path, mount)


def test_image_volume_is_anonymous_unless_overridden_by_a_mount() -> None:
    service = task("t1", mounts=(Mount(type=MountType.TMPFS, target="/a"),))
    volume = Volume(name=anonymous_name("t1", "/b"), task_id="t1")
    assert volume_mounts(service, ("/a", "/b/"), expand) == [VolumeMount(volume, "/b")]
    [of_user] = volume_mounts(replace(service, local=True), ("/b",), expand)
    assert of_user.volume.shared, "it must outlive a standalone container, whatever crashes"
