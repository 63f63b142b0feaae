"""Devices, privileges, security options and namespaces in stack files."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.model.states import NamespaceMode

SERVICE = "services:\n  deep:\n    image: box\n"
EVERYTHING = """\
    privileged: true
    devices:
      - /dev/fuse
      - /dev/sda:/dev/disk:r
      - {source: /dev/kvm, permissions: rw}
    device_cgroup_rules: ["c 1:* r"]
    security_opt: ["no-new-privileges:true", "seccomp:profile.json"]
    shm_size: 1m
    pid: host
    ipc: private
"""


def isolation(directory: Path, body: str) -> Isolation:
    path = directory / "c.yaml"
    path.write_text(SERVICE + body)
    loaded = load([str(path)], {}, stdin=io.StringIO)
    [service] = convert(loaded.document, "shop", directory=loaded.directory, environ={}).services
    return service.spec.task.container.isolation


def test_everything_reaches_the_spec(tmp_path: Path) -> None:
    (tmp_path / "profile.json").write_text('{"defaultAction": "SCMP_ACT_LOG"}')
    assert isolation(tmp_path, EVERYTHING) == Isolation(
        privileged=True,
        devices=(
            DeviceMapping(source="/dev/fuse"),
            DeviceMapping(source="/dev/sda", target="/dev/disk", access="r"),
            DeviceMapping(source="/dev/kvm", access="rw"),
        ),
        device_rules=("c 1:* r",),
        no_new_privileges=True,
        seccomp='{"defaultAction":"SCMP_ACT_LOG"}',
        shm_bytes=1 << 20,
        pid=NamespaceMode.HOST,
        ipc=NamespaceMode.PRIVATE,
    )
    assert isolation(tmp_path, "") == Isolation()


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        ("    devices: [{source: /dev/a, mode: r}]\n", "services.deep.devices[0].mode is not a key of a Compose file"),
    ],
)
def test_invalid_values_are_rejected(tmp_path: Path, body: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        isolation(tmp_path, body)
    assert sentence in caught.value.message


def test_cdi_devices_are_ignored_in_both_syntaxes(tmp_path: Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(
        f"{SERVICE}    devices: [nvidia.com/gpu=all, {{source: nvidia.com/gpu=all, target: nvidia.com/gpu=all}}]\n"
    )
    loaded = load([str(path)], {}, stdin=io.StringIO)
    converted = convert(loaded.document, "shop", directory=loaded.directory, environ={})
    assert converted.services[0].spec.task.container.isolation == Isolation()
    assert "is ignored: the CDI device 'nvidia.com/gpu=all' is not supported yet" in converted.remarks[0]
