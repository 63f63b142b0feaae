"""Loading of the default AppArmor profile, with a fake sysfs and parser."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.worker.executor.container.apparmor import DEFAULT_PROFILE, DefaultAppArmorProfile

# ruff: noqa: ASYNC240  # small files of the test's own


@pytest.fixture
def profiles(tmp_path: Path) -> Path:
    """Enable AppArmor in `tmp_path`, and return its list of loaded profiles."""
    for name, text in {"module/apparmor/parameters/enabled": "Y\n", "kernel/security/apparmor/profiles": ""}.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    return tmp_path / "kernel/security/apparmor/profiles"


def install_parser(directory: Path, script: str) -> None:
    (directory / "apparmor_parser").write_text(f"#!/bin/sh\n{script}\n")
    (directory / "apparmor_parser").chmod(0o755)


async def ensure(profile: DefaultAppArmorProfile) -> tuple[str, str]:
    await profile.ensure_loaded()
    return profile.name, profile.problem


async def test_nothing_is_loaded_without_apparmor(tmp_path: Path) -> None:
    assert await ensure(DefaultAppArmorProfile(tmp_path, str(tmp_path))) == ("", "")


async def test_profile_is_loaded_once_and_again_after_it_was_removed(tmp_path: Path, profiles: Path) -> None:
    line = f"{DEFAULT_PROFILE} (enforce)\n"
    install_parser(tmp_path, f"grep -q 'profile {DEFAULT_PROFILE} ' && printf '{line}' >> {profiles}")
    profile = DefaultAppArmorProfile(tmp_path, str(tmp_path))
    for _ in range(2):
        profiles.write_text("")
        assert await ensure(profile) == await ensure(profile) == (DEFAULT_PROFILE, "")
        assert profiles.read_text() == line


async def test_failure_is_reported_until_it_is_fixed(tmp_path: Path, profiles: Path) -> None:
    profile = DefaultAppArmorProfile(tmp_path, str(tmp_path))
    name, problem = await ensure(profile)
    assert (name, problem.rpartition("; ")[2]) == ("", "install the apparmor package")
    install_parser(tmp_path, "echo Permission denied >&2; exit 243")
    assert (await ensure(profile))[1].endswith("cannot be loaded: apparmor_parser failed: Permission denied")
    profiles.write_text(f"{DEFAULT_PROFILE} (enforce)\n")
    assert await ensure(profile) == (DEFAULT_PROFILE, "")
