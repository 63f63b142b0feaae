"""The default AppArmor profile of containers, and the check of profiles that users name."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.seccomp import UNCONFINED

DEFAULT_PROFILE: Final = "swarmpy-default"
_PARSER: Final = "apparmor_parser"
_PARSER_TIMEOUT_S: Final = 60.0
_ABI_FILE: Final = Path("/etc/apparmor.d/abi/3.0")
_RULES: Final = """
profile NAME flags=(attach_disconnected, mediate_deleted) {
  # Capabilities, namespaces and seccomp already limit these.
  capability,
  file,
  network,
  unix,
  umount,
  deny mount,

  # The kernel's crypto API (CVE-2026-31431). seccomp cannot see the address family behind socketcall.
  deny network alg,

  # The node signals and traces containers, and distributions give runc and crun profiles of their own. A container
  # reaches only other containers, whose label crun stacks with its own under no-new-privileges.
  signal (receive),
  signal (send) set=(exists),
  signal (send) peer={,**//&}NAME{,//&**},
  ptrace (readby, tracedby),
  ptrace (read, trace) peer={,**//&}NAME{,//&**},

  # The kernel's memory and settings, except those of shared memory and networks, which have namespaces.
  deny /proc/* w,
  deny /proc/{kcore,sysrq-trigger} rlk,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi}/** w,
  deny /proc/sys/{abi,crypto,debug,dev,fs,user,vm}/** w,
  deny /proc/sys/kernel/{[^s],s[^h]}** w,

  # Devices and firmware. /sys/fs/cgroup stays writable where it is mounted that way.
  deny /sys/{block,bus,class,dev,devices,firmware,hypervisor,kernel,module,power}/** wlk,
  deny /sys/fs/[^c]*/** wlk,
  deny /sys/{devices/virtual/powercap,firmware,kernel/security}/** r,
}
"""
_log: Final = structlog.get_logger()


def profile_text(*, has_abi: bool) -> str:
    """Return the default profile's source.

    Args:
        has_abi: whether the AppArmor parser supports the 3.0 feature ABI. Pinning that ABI keeps a newer AppArmor from
            denying features that it started to control after 3.0, such as user namespaces and message queues.
    """
    return ("abi <abi/3.0>,\n" if has_abi else "") + _RULES.replace("NAME", DEFAULT_PROFILE)


class DefaultAppArmorProfile:
    """Keeps the default profile loaded where AppArmor is enabled.

    Attributes:
        name: the profile to give containers, or empty if there is none.
        problem: why containers get no profile although AppArmor is enabled; otherwise empty.
    """

    def __init__(self, sys: Path = Path("/sys"), search_path: str | None = None) -> None:
        """
        Args:
            search_path: the directories to search for the AppArmor parser; None means `PATH` and the system
                directories.
        """
        self._sys = sys
        self._search_path = search_path
        self._lock = asyncio.Lock()
        self.name = ""
        self.problem = ""

    async def ensure_loaded(self) -> None:
        """Load the profile on first use, because an upgrade may have changed it. Reload it if it was unloaded."""
        if not _is_enabled(self._sys):
            return
        async with self._lock:
            try:
                if not self.name or DEFAULT_PROFILE not in await asyncio.to_thread(_loaded_profiles, self._sys):
                    await asyncio.to_thread(self._load)
            except SwarmError as error:
                problem = f"new containers run without AppArmor, because its profile cannot be loaded: {error.message}"
                if problem != self.problem:
                    _log.warning("apparmor_profile_not_loaded", error=error.message)
                # If an earlier worker has loaded the profile, use that version rather than run without AppArmor.
                is_loaded = DEFAULT_PROFILE in await asyncio.to_thread(_loaded_profiles, self._sys)
                self.name, self.problem = (DEFAULT_PROFILE, "") if is_loaded else ("", problem)
            else:
                self.name, self.problem = DEFAULT_PROFILE, ""

    def _load(self) -> None:
        parser = shutil.which(_PARSER, path=self._search_path)
        if parser is None and self._search_path is None:
            parser = shutil.which(_PARSER, path="/usr/sbin:/sbin")
        if parser is None:
            raise precondition(f"{_PARSER} is missing; install the apparmor package")
        command, text = (parser, "--replace", "--skip-cache"), profile_text(has_abi=_ABI_FILE.exists())
        try:
            done = subprocess.run(
                command, input=text, capture_output=True, text=True, timeout=_PARSER_TIMEOUT_S, check=False
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise precondition(f"{_PARSER} did not run: {error}") from error
        if done.returncode:
            raise precondition(f"{_PARSER} failed: {' '.join(done.stderr.split())}")


def check_apparmor(profile: str, *, sys: Path = Path("/sys")) -> None:
    """Check that an AppArmor profile is loaded on this node. An empty profile and `unconfined` always pass.

    Raises:
        SwarmError: FAILED_PRECONDITION if AppArmor is disabled or the profile is missing.
    """
    if profile in ("", UNCONFINED):
        return
    if not _is_enabled(sys):
        raise precondition(f"cannot apply profile {profile!r}: AppArmor is not enabled on this node")
    if profile not in _loaded_profiles(sys):
        raise precondition(f"this node has no AppArmor profile {profile!r}; load it with apparmor_parser -r")


def _is_enabled(sys: Path) -> bool:
    try:
        return (sys / "module/apparmor/parameters/enabled").read_text().strip() == "Y"
    except OSError:  # the kernel has no AppArmor
        return False


def _loaded_profiles(sys: Path) -> set[str]:
    try:
        lines = (sys / "kernel/security/apparmor/profiles").read_text().splitlines()
    except OSError:  # securityfs is hidden, as in a container; the runtime could not apply a profile either
        return set()
    return {line.rpartition(" (")[0] for line in lines}
