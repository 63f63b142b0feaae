"""The files of a release, by their paths in it. `swarmpy/provision/archive.py` describes the layout."""

from __future__ import annotations

import fnmatch
import gzip
import importlib.metadata
import io
import json
import os
import re
import tarfile
import zipfile
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple, TypeAlias

from rattler.package_streaming import PackageArchive

from swarmpy.provision.archive import RESTIC
from swarmpy.provision.assembly.lock import PYTHON, Part

STDLIB: Final = f"python/lib/python{PYTHON}"
SITE_PACKAGES: Final = f"{STDLIB}/site-packages"
INTERPRETER: Final = "python/bin/python3"
UNIT: Final = "swarmpyd.service"
UNCOMPILED: Final = ".uncompiled"
"""A marker file. While it exists in a release, the next program that starts from that release compiles the bytecode."""
PROGRAMS: Final = {"swarmpy": "swarmpy.cli.start", "swarmpyd": "swarmpy.daemon.main"}
BUILT_IN_PREFIX: Final = b"/opt/swarmpy/unused"
"""Replaces the build directory in the binaries. OpenSSL loads its configuration and modules from below this path, so it
must be one that only root can create."""
_UNUSED: Final = (
    *("__pycache__", "config-*", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test", "turtle*", "venv"),
    *("*curses*", "*sqlite*", "*tkinter*", "_ctypes_test*", "_test*", "_xx*", "readline*", "xx*"),
)
_NOT_PORTABLE: Final = (".*", "__pycache__", "*.pyc", "*.so", "*.pyd")

# This launcher is both a shell script and a Python program. It resolves symlinks first, so that every process that the
# program starts runs the same release even if the `current` link changes.
#
# Every installation and upgrade, even one run by an older release, starts swarmpyd once before it uses the new release.
# That start compiles the bytecode. An upgrade waits only 120 s, so on a slow machine the remaining modules are compiled
# when they are imported. Unchecked bytecode stays valid when copying changes the times of its sources.
_LAUNCHER: Final = """\
#!/bin/sh
''':'
self=$(readlink -f -- "$0")
top=${{self%/*/*}}
if [ -e "$top/{uncompiled}" ] && rm -f "$top/{uncompiled}" 2>/dev/null; then
    timeout 60 nice "$top/{python}" -I -B -W ignore -m compileall -qq -j0 \\
        --invalidation-mode=unchecked-hash "$top/{packages}/swarmpy" "$top/{stdlib}" </dev/null
fi
exec "$top/{python}" -I "$0" "$@"
'''
from {module} import main

main()
"""


class File(NamedTuple):
    """A regular file, or a symbolic link to `link`."""

    data: bytes = b""
    is_executable: bool = False
    link: str = ""


Files: TypeAlias = dict[str, File]


def launchers() -> Files:
    paths = {"uncompiled": UNCOMPILED, "python": INTERPRETER, "packages": SITE_PACKAGES, "stdlib": STDLIB}
    return {
        f"bin/{name}": File(_LAUNCHER.format(module=module, **paths).encode(), is_executable=True)
        for name, module in PROGRAMS.items()
    }


def own_files(package: Path) -> Files:
    """Return swarmpy's own files for a release archive, read from the package directory `package`.

    Files that were compiled for this machine are left out.
    """
    files = launchers() | {UNCOMPILED: File(), UNIT: File((package / "provision" / UNIT).read_bytes())}
    for directory, subdirectories, names in os.walk(package, followlinks=True):
        subdirectories[:] = [name for name in subdirectories if not _matches([name], _NOT_PORTABLE)]
        for path in (Path(directory, name) for name in names if not _matches([name], _NOT_PORTABLE)):
            files[f"{SITE_PACKAGES}/swarmpy/{path.relative_to(package).as_posix()}"] = file = File(path.read_bytes())
            if path.suffix == ".LICENSE":
                files[f"licenses/xterm.js/{path.name}"] = file
    for distribution in importlib.metadata.distributions(name="swarmpy"):
        if text := distribution.read_text("licenses/LICENSE"):
            files["licenses/swarmpy/LICENSE"] = File(text.encode())
    return files


async def conda_files(part: Part, path: Path) -> Files:
    """Return what a release needs of a conda package: programs, shared libraries, the standard library, licenses."""
    package, files, placeholders = await PackageArchive.from_path(path), {}, {}
    async for entry in package.stream("info"):
        if entry.name == "info/paths.json":
            placeholders = {row["_path"]: row for row in json.loads(await entry.read())["paths"]}
        elif entry.is_file and entry.name.startswith("info/licenses/"):
            name = entry.name.removeprefix("info/licenses/")
            files[f"licenses/{part.name}-{part.version}/{name}"] = File(await entry.read())
    async for entry in package.stream("pkg"):
        if not (target := _conda_target(entry.name)):
            continue
        if entry.is_symlink:
            files[target] = File(link=entry.link_target or "")
        elif entry.is_file:
            data, record = await entry.read(), placeholders[entry.name]
            if placeholder := record.get("prefix_placeholder"):
                data = _relocated(data, placeholder.encode(), is_binary=record.get("file_mode") == "binary")
            files[target] = File(data, is_executable=target in (INTERPRETER, RESTIC))
    return files


def _conda_target(name: str) -> str:
    """Return where a conda package's file goes in a release; empty if it is not needed."""
    if f"python/{name}".startswith(f"{STDLIB}/"):
        return "" if _matches(name.split("/"), _UNUSED) else f"python/{name}"
    if re.fullmatch(r"lib/[^/]+\.so\.[\d.]+", name):
        return f"python/{name}"
    return {f"bin/python{PYTHON}": INTERPRETER, "bin/restic": RESTIC}.get(name, "")


def _relocated(data: bytes, placeholder: bytes, *, is_binary: bool) -> bytes:
    """Replace the build prefix embedded in a conda file. In a binary, C strings are padded to keep their length."""
    if not is_binary:
        return data.replace(placeholder, BUILT_IN_PREFIX)
    binary = bytearray(data)
    while (start := binary.find(placeholder)) >= 0:
        end = binary.index(0, start)
        binary[start:end] = binary[start:end].replace(placeholder, BUILT_IN_PREFIX).ljust(end - start, b"\0")
    return bytes(binary)


def wheel_files(part: Part, path: Path) -> Files:
    """Return a wheel's importable files and license files. If it has no license file, its METADATA is used instead."""
    files, licenses, metadata = {}, {}, {}
    with zipfile.ZipFile(path) as wheel:
        for member in wheel.infolist():
            name = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", member.filename)
            top, _, rest = name.partition("/")
            if member.is_dir() or top.endswith(".data"):
                continue
            files[f"{SITE_PACKAGES}/{name}"] = file = File(wheel.read(member), bool(member.external_attr >> 16 & 0o100))
            if top.endswith(".dist-info") and re.search(r"(^|/)(LICEN[CS]E|COPYING|NOTICE)[^/]*$", rest, re.IGNORECASE):
                licenses[rest.removeprefix("licenses/")] = file
            elif top.endswith(".dist-info") and rest == "METADATA":
                metadata[rest] = file
    return files | {
        f"licenses/{part.name}-{part.version}/{name}": content for name, content in (licenses or metadata).items()
    }


def needed_glibc(contents: Iterable[bytes]) -> str:
    """Return the newest version of glibc whose symbols any binary uses."""
    binaries = (data for data in contents if data.startswith(b"\x7fELF"))
    minors = (int(minor) for data in binaries for minor in re.findall(rb"\0GLIBC_2\.(\d+)(?=\0)", data))
    return f"2.{max(minors, default=0)}"


def write_archive(files: Mapping[str, File], top: str, time_s: int, out: IO[bytes]) -> None:
    """Write a gzipped tar file in which root owns everything. The same arguments give the same bytes."""
    directories = {str(parent) for name in files for parent in PurePosixPath(name).parents}
    with (
        gzip.GzipFile("", "wb", compresslevel=6, fileobj=out, mtime=0) as stream,
        tarfile.open(fileobj=stream, mode="w") as archive,
    ):
        # Sort so that each directory is directly followed by its contents, because tar sets a directory's attributes as
        # soon as it moves on to an entry outside it.
        for path in sorted(map(PurePosixPath, {*files, *directories}), key=lambda path: path.parts):
            member, file = tarfile.TarInfo(str(top / path)), files.get(str(path))
            member.uname, member.gname, member.mtime = "root", "root", time_s
            member.mode = 0o755 if file is None or file.is_executable else 0o644
            if file is None:
                member.type = tarfile.DIRTYPE
            elif file.link:
                member.type, member.linkname = tarfile.SYMTYPE, file.link
            else:
                member.size = len(file.data)
            archive.addfile(member, io.BytesIO(file.data if file else b""))


def _matches(names: Iterable[str], patterns: Iterable[str]) -> bool:
    return any(fnmatch.fnmatchcase(name, pattern) for name in names for pattern in patterns)
