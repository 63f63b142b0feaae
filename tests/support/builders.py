"""Image builders with their own storage and network, for commands that build on the client."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.worker.volume.mount_syscalls import mount_points


@contextmanager
def isolated_buildah(directory: Path) -> Iterator[dict[str, str]]:
    """Provide the environment variables for a buildah whose storage is in the new `directory`."""
    directory.mkdir()
    storage, wrapper = directory / "storage.conf", directory / "buildah"
    storage.write_text(f"[storage]\ndriver = 'vfs'\nrunroot = '{directory}/run'\ngraphroot = '{directory}/graph'\n")
    # buildah leaves the bridge and the rules of its default network behind.
    wrapper.write_text(f'#!/bin/sh\nexec unshare --net {shutil.which("buildah")} "$@"\n')
    wrapper.chmod(0o755)
    path = f"{directory}:{os.environ['PATH']}"
    try:
        yield {"CONTAINERS_STORAGE_CONF": str(storage), "SWARMPY_BUILDER": "buildah", "PATH": path}
    finally:
        for mount in mount_points(Path("/proc/self/mountinfo").read_text()):
            if Path(mount).is_relative_to(directory):
                subprocess.run(["umount", "--lazy", mount], check=True)


def commit_all(directory: Path) -> str:
    """Commit a directory's files to Git, in a new repository if it has none, and return the commit."""
    git = ("git", "-C", str(directory), "-c", "user.name=test", "-c", "user.email=test@example.test")
    for words in (("init", "-q"), ("add", "-A"), ("commit", "-qm", "change", "--no-gpg-sign")):
        subprocess.run([*git, *words], check=True, capture_output=True)
    return subprocess.run([*git, "rev-parse", "HEAD"], check=True, capture_output=True, text=True).stdout.strip()
