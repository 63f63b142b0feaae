"""Host devices, AppArmor profiles and masked paths of containers."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.worker.executor.container.apparmor import check_apparmor
from swarmpy.worker.executor.container.features import detect_features, find_devices
from swarmpy.worker.oci.inputs import Device


def asked(source: Path | str, target: str = "", access: str = "rwm") -> tuple[Device, ...]:
    mapping = DeviceMapping(source=str(source), target=target, access=access)
    return find_devices(Isolation(devices=(mapping,)))


def test_device_is_found_directly_or_through_a_symlink(tmp_path: Path) -> None:
    [null] = asked("/dev/null", "/dev/nothing", "r")
    assert (null.path, null.kind, null.major, null.minor, null.access) == ("/dev/nothing", "c", 1, 3, "r")
    (tmp_path / "link").symlink_to("/dev/null")
    [linked] = asked(tmp_path / "link")
    assert (linked.path, linked.major, linked.minor) == (str(tmp_path / "link"), 1, 3)


def test_directory_maps_all_devices_below_it() -> None:
    found = {device.path: device for device in asked("/dev", "/dev/theirs")}
    assert found["/dev/theirs/null"].minor == 3
    assert "/dev/theirs/stdin" not in found  # a link


def test_privileged_container_gets_all_but_per_container_devices() -> None:
    found = {device.path for device in find_devices(Isolation(privileged=True))}
    assert {"/dev/null", "/dev/zero"} <= found
    assert not {path for path in found if path.startswith(("/dev/pts", "/dev/ptmx", "/dev/console"))}


def test_non_device_is_rejected(tmp_path: Path) -> None:
    for source, words in (
        (tmp_path / "no", "this node has no device"),
        (tmp_path, "is neither a device nor a directory"),
    ):
        with pytest.raises(SwarmError, match=words):
            asked(source)


def test_apparmor_profile_must_be_loaded(tmp_path: Path) -> None:
    check_apparmor("", sys=tmp_path)
    check_apparmor("unconfined", sys=tmp_path)
    with pytest.raises(SwarmError, match="AppArmor is not enabled on this node"):
        check_apparmor("mine", sys=tmp_path)
    for name, text in {"module/apparmor/parameters/enabled": "Y\n", "kernel/security/apparmor/profiles": ""}.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    with pytest.raises(SwarmError, match="no AppArmor profile 'mine'"):
        check_apparmor("mine", sys=tmp_path)
    (tmp_path / "kernel/security/apparmor/profiles").write_text("other (enforce)\nmine (complain)\n")
    check_apparmor("mine", sys=tmp_path)


def test_machine_specific_paths_are_masked(tmp_path: Path) -> None:
    for cpu in ("cpu0/thermal_throttle", "cpu1", "cpu10/thermal_throttle", "cpufreq/thermal_throttle"):
        (tmp_path / "devices/system/cpu" / cpu).mkdir(parents=True)
    hidden = detect_features("x86_64", sys=tmp_path).hidden
    assert hidden == tuple(f"{tmp_path}/devices/system/cpu/cpu{n}/thermal_throttle" for n in (0, 10))
