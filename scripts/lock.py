"""Pins the parts of the release archive in `swarmpy/provision/assembly/lock.json`.

    python -m scripts.lock [--without-restic ARCHITECTURE]

The wheels get the versions of constraints.txt. Python and its libraries get their latest patch versions, which each
release must take: no distribution updates them.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import importlib.metadata
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Final

import msgspec
import rattler
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name, parse_wheel_filename

from scripts.cluster import ROOT
from swarmpy.model.cluster.host_programs import MIN_VERSIONS
from swarmpy.provision.assembly.downloads import conda_forge_url
from swarmpy.provision.assembly.lock import (
    LOCK_FILE,
    MAX_WHEEL_GLIBC,
    PYTHON,
    ArchiveParts,
    Part,
    pip_download_arguments,
)

SUBDIRS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
LIBRARIES: Final = ("bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libuuid", "libzlib", "openssl")
"""The conda-forge packages whose shared libraries the archive's part of the standard library needs."""
PYTHON_SPEC: Final = f"python={PYTHON}[build=*_cp{PYTHON.replace('.', '')}]"  # not the free-threaded build
RESTIC: Final = f"restic={MIN_VERSIONS['restic']}"
ASSEMBLY_ONLY: Final = ("pip", "py-rattler")
"""The dependencies that servers do not need. They would make an archive 50 % larger."""


def required_versions(architecture: str) -> dict[str, str]:
    """Return the Python packages that a server needs, directly or not, with their versions in constraints.txt."""
    lines = (line.partition(";")[0].partition("==") for line in (ROOT / "constraints.txt").read_text().splitlines())
    pins = {canonicalize_name(name): version for name, _, version in lines}
    server = {
        "sys_platform": "linux",
        "platform_system": "Linux",
        "os_name": "posix",
        "platform_machine": architecture,
        "python_version": PYTHON,
        "python_full_version": f"{PYTHON}.0",
    }
    pending = [(text, "") for text in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]]
    seen, versions = set(pending), dict[str, str]()
    while pending:
        text, extra = pending.pop()
        requirement = Requirement(text)
        name = canonicalize_name(requirement.name)
        if name in ASSEMBLY_ONLY or (requirement.marker and not requirement.marker.evaluate(server | {"extra": extra})):
            continue
        if name not in pins or not requirement.specifier.contains(pins[name], prereleases=True):
            sys.exit(f"constraints.txt has no version that satisfies {requirement}: add one")
        versions[name] = pins[name]
        needs = {
            (dependency, extra)
            for dependency in importlib.metadata.requires(name) or ()
            for extra in ("", *requirement.extras)
        }
        pending += needs - seen
        seen |= needs
    return versions


def pin_wheels(architecture: str) -> tuple[Part, ...]:
    requirements = [f"{name}=={version}" for name, version in required_versions(architecture).items()]
    parts = []
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, *pip_download_arguments(architecture), "--dest", directory, *requirements]
        if subprocess.run(command, check=False).returncode:
            sys.exit(f"pip could not download a wheel of every dependency for {architecture}")
        for path in Path(directory).iterdir():
            (name, version, _, _), data = parse_wheel_filename(path.name), path.read_bytes()
            parts.append(Part(name, str(version), path.name, hashlib.sha256(data).hexdigest(), len(data)))
    return tuple(sorted(parts, key=lambda part: part.name))


async def solve(subdir: str, *specs: str) -> list[rattler.RepoDataRecord]:
    """Return the latest conda-forge packages for the oldest supported server."""
    system = {"__glibc": f"2.{MAX_WHEEL_GLIBC}", "__linux": "5.10", "__unix": "0"}
    virtual = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in system.items()
    ]
    platforms = [rattler.Subdir(subdir), rattler.Subdir("noarch")]
    return await rattler.solve([str(conda_forge_url(os.environ))], specs, platforms=platforms, virtual_packages=virtual)


async def pin_conda_packages(architecture: str, *, with_restic: bool) -> tuple[Part, ...]:
    records = await solve(SUBDIRS[architecture], PYTHON_SPEC)
    try:
        records += await solve(SUBDIRS[architecture], RESTIC) if with_restic else []
    except rattler.exceptions.SolverError:
        sys.exit(
            f"the channel has no {RESTIC} for {architecture}, so it may be a partial mirror: use the full channel, or "
            f"run `python -m scripts.lock --without-restic {architecture}`"
        )
    by_name = {record.name.normalized: record for record in records}
    return tuple(
        Part(name, str(record.version), record.file_name, (record.sha256 or b"").hex(), record.size or 0)
        for name in ("python", *LIBRARIES, "restic")
        if (record := by_name.get(name))
    )


def main() -> None:
    parser = argparse.ArgumentParser(description="Pin the parts of the release archive.")
    parser.add_argument("--without-restic", choices=SUBDIRS, help="leave restic out of this architecture's archive")
    without_restic = parser.parse_args().without_restic
    lock = {}
    for architecture, subdir in SUBDIRS.items():
        conda = asyncio.run(pin_conda_packages(architecture, with_restic=architecture != without_restic))
        lock[architecture] = ArchiveParts(subdir, conda, pin_wheels(architecture))
    LOCK_FILE.write_bytes(msgspec.json.format(msgspec.json.encode(lock)) + b"\n")


if __name__ == "__main__":
    main()
