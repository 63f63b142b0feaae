"""An installation of release archives, and the trial in which a node runs a release that is not its current one.

    /opt/swarmpy/
        releases/0.9.0-1a2b3c4d5e6f/
        releases/0.10.0-6f5e4d3c2b1a/
        current -> releases/0.9.0-1a2b3c4d5e6f      what systemd starts
        trial -> releases/0.10.0-6f5e4d3c2b1a       only during a trial

To start a trial, swarmpyd execs the other release, and `current` stays as it is. After a crash or a power failure,
systemd therefore starts the release that is known to work. A trial ends in one of two ways: the worker renames `trial`
to `current`, or the watchdog (`watchdog.py`) unlinks it. If both try at once, exactly one succeeds.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import os

from swarmpy.daemon.state import sync_directory

WATCHDOG_MODULE = "swarmpy.daemon.watchdog"
FAILURE_RECORD = "trial.error"
"""The file in the state directory's `run/` that says why the last trial run of a new release failed."""


class Installation:
    """The swarmpy releases installed in the directory `top`. `running` is the name of this process's release."""

    def __init__(self, top: str, running: str) -> None:
        self.top = top
        self.running = running
        self.releases = os.path.join(top, "releases")
        self._current, self._trial = os.path.join(top, "current"), os.path.join(top, "trial")

    @property
    def current(self) -> str:
        """The name of the release that systemd starts."""
        return os.path.basename(os.path.realpath(self._current))

    @property
    def trial(self) -> str:
        """The name of the release on trial, or empty."""
        try:
            return os.path.basename(os.readlink(self._trial))
        except FileNotFoundError:
            return ""

    def daemon_of(self, release: str) -> str:
        """Return the path of a release's swarmpyd."""
        return os.path.join(self.releases, release, "bin", "swarmpyd")

    def has_release(self, release: str) -> bool:
        return os.path.exists(self.daemon_of(release))

    def begin_trial(self, release: str) -> None:
        self.abort_trial()  # A power failure may have left an unfinished trial
        os.symlink(os.path.join("releases", release), self._trial)

    def confirm_trial(self) -> None:
        """Make the release on trial the current one, unless the trial has been aborted."""
        with contextlib.suppress(FileNotFoundError):
            os.rename(self._trial, self._current)
            sync_directory(self.top)

    def abort_trial(self) -> bool:
        """End the trial of a new release, and return True. Return False if the trial has already ended."""
        try:
            os.unlink(self._trial)
        except FileNotFoundError:
            return False
        return True


def find_installation(executable: str) -> Installation | None:
    """Return the installation that a Python interpreter belongs to; None if it is not from a release archive."""
    release = executable.rpartition("/python/bin/")[0]
    top, _, name = release.rpartition("/releases/")
    if not top or "/" in name or not os.path.islink(os.path.join(top, "current")):
        return None
    return Installation(top, name)
