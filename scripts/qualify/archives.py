"""The two archives of a qualification: the candidate and the last release. Each is built once for all runs."""

from __future__ import annotations

import contextlib
import fcntl
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT
from scripts.cluster.release import RELEASES, export_sources, python_for
from scripts.trial.deployment import TrialError
from swarmpy.provision.archive import ReleaseArchive, read_archive
from swarmpy.provision.assembly.assembler import PACKAGE
from swarmpy.provision.assembly.contents import own_files
from tests.support.installations import install_release

LAST_COMMIT: Final = RELEASES[max(RELEASES)]
_CACHE: Final = ROOT / "build" / "qualify" / "archives"
_ASSEMBLE: Final = """\
import asyncio, os, platform
from swarmpy.provision.assembly.assembler import Assembler
print(asyncio.run(Assembler(os.environ, print).archive(platform.machine())).path)
"""


def candidate(commit: str, given: Path | None) -> ReleaseArchive:
    """Return the archive of the checkout, which is at `commit`.

    Raises:
        TrialError: the archive's code differs from the checkout, so a report would name the wrong commit.
    """
    archive = read_archive(given.resolve() if given else _build_once(commit, contextlib.nullcontext(ROOT)))
    if changed := changed_files(archive.path, PACKAGE):
        raise TrialError(
            f"{archive.path} differs from the checkout in {changed[0]} and {len(changed) - 1} more files: "
            "commit your changes, and run again without ARCHIVE"
        )
    return archive


def last_release(given: Path | None) -> ReleaseArchive:
    """Return the last release's archive. Unless it is given, that release's own script builds it from Git."""
    return read_archive(given.resolve() if given else _build_once(LAST_COMMIT, _exported(LAST_COMMIT)))


def install_assembled(commit: str | None) -> Path:
    """Install the archive that the CLI of a commit, or of the checkout, assembles. Return its temporary directory.

    That is the archive which the tutorial's servers get. It has no compiled parts.
    """
    top, sources, python = Path(tempfile.mkdtemp()), ROOT, Path(sys.executable)
    if commit:
        (sources := top / "sources").mkdir()
        export_sources(commit, sources, "swarmpy", "manager", "worker")
        python = python_for(sources)
    *_, archive = subprocess.check_output([python, "-c", _ASSEMBLE], cwd=sources, text=True).splitlines()
    install_release(Path(archive), top)
    subprocess.run([top / "current/bin/swarmpy", "--version"], check=True)  # the first start writes the bytecode
    return (top / "current").resolve()  # a node finds its release's restic only from the real path


def changed_files(archive: Path, package: Path) -> list[str]:
    """Return the files of the `swarmpy` package in a directory that an archive lacks, or has with other contents."""
    expected = {name: file.data for name, file in own_files(package).items() if "/site-packages/swarmpy/" in name}
    with tarfile.open(archive) as tar:
        for member in tar:
            name = member.name.partition("/")[2]
            if name in expected and (file := tar.extractfile(member)) and file.read() == expected[name]:
                del expected[name]
    return sorted(name.partition("/site-packages/")[2] for name in expected)


@contextlib.contextmanager
def _exported(commit: str) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        export_sources(commit, Path(directory))
        subprocess.run(["make", "dev"], cwd=directory, check=True)  # it may need libraries that the checkout does not
        yield Path(directory)


def _build_once(commit: str, sources: contextlib.AbstractContextManager[Path]) -> Path:
    directory = _CACHE / commit
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another run may be building it
        if not any(directory.glob("*.sha256")):  # the checksum is written last, so it marks a complete build
            print(f"Building the archive of {commit} into {directory}; this takes a few minutes.", flush=True)
            with sources as tree:
                python = sys.executable if tree == ROOT else tree / ".venv/bin/python"
                if subprocess.run([python, "-m", "scripts.archive", directory], cwd=tree, check=False).returncode:
                    raise TrialError(f"the archive of {commit} could not be built: see the output above")
    (path,) = directory.glob("*.tar.gz")
    return path
