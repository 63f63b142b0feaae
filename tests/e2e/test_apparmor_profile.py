"""The real parser compiles the default AppArmor profile. It is not loaded, so the kernel needs no AppArmor."""

from __future__ import annotations

import re
import subprocess

import pytest

from swarmpy.worker.executor.container.apparmor import profile_text

pytestmark = [pytest.mark.e2e, pytest.mark.needs("apparmor_parser")]


@pytest.mark.parametrize("has_abi", [True, False])
def test_default_profile_compiles(has_abi: bool) -> None:
    # Without a kernel's features, the parser would skip the rules for signals, ptrace and mounts.
    features = "--kernel-features=/etc/apparmor.d/abi/3.0"
    command = ("apparmor_parser", "--skip-kernel-load", "--skip-cache", "--warn=rule-not-enforced", features)
    done = subprocess.run(command, input=profile_text(has_abi=has_abi), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert not any(f"{kind} rules not" in done.stderr for kind in ("signal", "ptrace", "mount"))


def test_default_profile_denies_the_kernels_crypto_api() -> None:
    command = ("apparmor_parser", "--skip-kernel-load", "--skip-cache", "--debug")
    done = subprocess.run(command, input=profile_text(has_abi=True), capture_output=True, text=True, check=True)
    assert re.search(r"(?i)deny net.*\balg\b", done.stdout + done.stderr), done.stdout
