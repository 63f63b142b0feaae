"""A host whose programs a test can remove, break and upgrade, as a package manager does."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from scripts.cluster import blocking_until

_ISOLATE = """
for directory in /usr/sbin /usr/local/sbin; do mount -t tmpfs none $directory; done
[ ! -d /var/lib/dpkg ] || mount --bind "$0/dpkg" /var/lib/dpkg
touch "$0/ready"
exec cat
"""


class ProgramHost:
    """A mount namespace in which `bin` is the only directory with the node's programs, and dpkg's lock is its own.

    Run nodes with `wrap` and `environ`. `packaged` has the path of each program's original.
    """

    def __init__(self, directory: Path, packages: tuple[str, ...]) -> None:
        self.bin, self._directory = directory / "bin", directory
        self.bin.mkdir()
        (directory / "dpkg").mkdir()
        for link in Path(os.environ["PATH"]).iterdir():
            (self.bin / link.name).symlink_to(link.resolve())
        self.packaged = {name: (self.bin / name).resolve() for name in packages}
        self.install(*packages)
        self.holder = subprocess.Popen(["unshare", "--mount", "sh", "-ec", _ISOLATE, directory], stdin=subprocess.PIPE)
        blocking_until((directory / "ready").exists, what="the mount namespace exists")
        self.wrap = ("nsenter", f"--mount=/proc/{self.holder.pid}/ns/mnt")
        self.environ = {**os.environ, "PATH": str(self.bin)}

    def install(self, *names: str, source: Path | None = None) -> None:
        """Install the original programs, or those in another directory."""
        for name in names:
            self.replace(name, (self.packaged[name] if source is None else source / name).read_bytes())

    def upgrade(self, name: str) -> None:
        """Install a program that works the same, but is another file with other contents."""
        self.replace(name, (self.bin / name).read_bytes() + b"\0")

    def replace(self, name: str, content: bytes) -> None:
        staged = self.bin / f"{name}.dpkg-new"
        staged.write_bytes(content)
        staged.chmod(0o755)
        staged.replace(self.bin / name)

    def remove(self, *names: str) -> None:
        for name in names:
            (self.bin / name).unlink()

    @contextlib.contextmanager
    def package_manager(self) -> Iterator[None]:
        """Hold apt's lock."""
        with (self._directory / "dpkg" / "lock-frontend").open("wb") as lock:
            fcntl.lockf(lock, fcntl.LOCK_EX)
            yield


@contextlib.contextmanager
def program_host(*packages: str) -> Iterator[ProgramHost]:
    directory = Path(tempfile.mkdtemp(prefix="programs-"))
    directory.chmod(0o755)
    try:
        host = ProgramHost(directory, packages)
        with host.holder:
            yield host
    finally:
        shutil.rmtree(directory)
