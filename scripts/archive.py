"""Builds the release archive, which runs on a server without Python, and tries it before keeping it.

    python -m scripts.archive [DIRECTORY]

It is built for this machine's architecture, and needs micromamba, a C compiler and npm. Its layout is described in
`swarmpy/provision/archive.py`.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from scripts.cluster import ROOT
from scripts.cluster.network import LoopbackBlock
from swarmpy import __version__
from swarmpy.provision.archive import Manifest, pack

PYTHON: Final = "3.13.16"
"""Each release must take the latest patch version, and with it the latest OpenSSL: no distribution updates them."""
RESTIC: Final = "0.18.1"
STDLIB: Final = "lib/python3.13"
LIBRARIES: Final = ("bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libuuid", "libzlib", "openssl")
"""The conda-forge packages whose shared libraries the standard library needs, apart from `UNUSED`."""
UNUSED: Final = (
    *("__pycache__", "config-*", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test", "turtle*", "venv"),
    *("*curses*", "*sqlite*", "*tkinter*", "_ctypes_test*", "_test*", "_xx*", "readline*", "xx*"),
)
BUILT_IN_PREFIX: Final = "/opt/swarmpy/unused"
"""Replaces the build directory in the binaries. OpenSSL loads its configuration and modules from below this path, so it
must be one that only root can create."""
MAX_WHEEL_GLIBC: Final = 34
"""Wheels may need glibc 2.34, which Debian 12, Ubuntu 22.04 and RHEL 9 have."""

# Both a shell script and a Python program. It resolves symlinks first, so that every process that the program starts
# runs the same release even if the `current` link changes.
_LAUNCHER: Final = """\
#!/bin/sh
''':'
self=$(readlink -f -- "$0")
exec "${{self%/*/*}}/python/bin/python3" -I "$0" "$@"
'''
from {module} import {function}

{function}()
"""
_SMOKE_TEST: Final = """\
set -eu
"$1/restic" version
"$1/swarmpyd" --addr "$2" --containerd off --docker-socket off --stop-tasks &
trap 'kill $!; wait' EXIT
until "$1/swarmpy" info >/dev/null 2>&1; do kill -0 $!; sleep 0.5; done
"$1/swarmpy" swarm init
"$1/swarmpy" service create --quiet --process --name smoke -- sleep 1000
"""
_IMPORT_ALL: Final = """\
import importlib, pkgutil, swarmpy
for module in pkgutil.walk_packages(swarmpy.__path__, "swarmpy."):
    if not module.name.endswith("__main__"):
        importlib.import_module(module.name)
from swarmpy.security.tls_client import client_context
assert client_context().get_ca_certs(), "no root certificates"
"""


def write_launchers(release: Path) -> None:
    """Write the programs and the systemd unit of a release whose `python` directory has the package."""
    (release / "bin").mkdir()
    for name, target in _project()["scripts"].items():
        module, function = target.split(":")
        (release / "bin" / name).write_text(_LAUNCHER.format(module=module, function=function))
        (release / "bin" / name).chmod(0o755)
    shutil.copy(ROOT / "scripts/systemd/swarmpyd.service", release)


def build(workspace: Path) -> tuple[Path, Manifest]:
    """Build the release in an empty directory, and return its path and manifest."""
    builder, release = workspace / "builder", workspace / "release"
    python = builder / "bin/python3"
    _run(
        *("micromamba", "create", "--quiet", "--yes", "--root-prefix", workspace / "mamba", "--prefix", builder),
        *("--relocate-prefix", BUILT_IN_PREFIX, "--override-channels", "--channel", "conda-forge"),
        *(f"python={PYTHON}", f"restic={RESTIC}"),
    )
    _copy_python(builder, release)
    pip = (python, "-m", "pip", "install", "--quiet", "--root-user-action=ignore", "-c", ROOT / "constraints.txt")
    _run(*pip, "setuptools", *_project()["dependencies"], *_project()["optional-dependencies"]["dev"])
    _run(python, "-m", "scripts.compiled_wheel", workspace / "wheel")
    (wheel,) = (workspace / "wheel").iterdir()
    packages = release / "python" / STDLIB / "site-packages"
    _run(*pip, "--no-compile", "--only-binary=:all:", *_platform_options(), "--target", packages, wheel)
    shutil.rmtree(packages / "bin")
    if not (packages / "swarmpy/dashboard/static/vendor").exists():
        sys.exit("the dashboard's terminal could not be downloaded: check that npm works")
    _copy_package_licenses(packages, release / "licenses")
    write_launchers(release)
    shutil.copy(builder / "bin/restic", release / "bin")
    # Unchecked bytecode stays valid when unpacking changes the times of its sources.
    compile_all = ("-m", "compileall", "-q", "-j0", "--invalidation-mode=unchecked-hash", "-s", release)
    _run(release / "python/bin/python3", "-I", "-B", *compile_all, release / "python" / STDLIB)
    return release, Manifest(__version__, platform.machine(), _needed_glibc(release))


def _copy_python(builder: Path, release: Path) -> None:
    """Copy the interpreter, the standard library, and the shared libraries that they load, and conda's licenses."""
    runtime = release / "python"
    shutil.copytree(builder / STDLIB, runtime / STDLIB, ignore=shutil.ignore_patterns(*UNUSED))
    (runtime / "bin").mkdir()
    shutil.copy(builder / "bin/python3", runtime / "bin")
    _run("strip", "--strip-debug", runtime / "bin/python3", *(runtime / STDLIB).glob("lib-dynload/*.so"))
    for path in builder.glob("conda-meta/*.json"):
        package = json.loads(path.read_text())
        if package["name"] in (*LIBRARIES, "python", "restic"):
            licenses = Path(package["extracted_package_dir"], "info/licenses")
            shutil.copytree(licenses, release / "licenses" / f"{package['name']}-{package['version']}")
        if package["name"] in LIBRARIES:
            for name in filter(re.compile(r"lib/[^/]+\.so\.[\d.]+").fullmatch, package["files"]):
                shutil.copy(builder / name, runtime / name, follow_symlinks=False)


def _copy_package_licenses(packages: Path, licenses: Path) -> None:
    """Gather each Python package's license files, or its metadata if it has none."""
    for info in packages.glob("*.dist-info"):
        files = [path for path in info.rglob("*") if re.match("LICEN[CS]E|COPYING|NOTICE", path.name, re.IGNORECASE)]
        for path in [path for path in files if path.is_file()] or [info / "METADATA"]:
            target = licenses / info.stem / str(path.relative_to(info)).removeprefix("licenses/")
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, target)
    (licenses / "xterm.js").mkdir()
    for path in packages.glob("swarmpy/dashboard/static/vendor/*.LICENSE"):
        shutil.copy(path, licenses / "xterm.js")


def _platform_options() -> Iterator[str]:
    for tag in ("linux", "manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, MAX_WHEEL_GLIBC + 1))):
        yield f"--platform={tag}_{platform.machine()}"


def _needed_glibc(release: Path) -> str:
    """Return the newest version of glibc whose symbols any binary uses."""
    programs = (release / "python/bin/python3", release / "bin/restic")
    binaries = (*programs, *release.rglob("*.so"), *release.rglob("*.so.*"))
    minors = (int(minor) for path in binaries for minor in re.findall(rb"\0GLIBC_2\.(\d+)(?=\0)", path.read_bytes()))
    return f"2.{max(minors)}"


def try_out(archive: Path, workspace: Path) -> None:
    """Unpack an archive in an empty directory, import every module, run a service on a node, and upgrade a node."""
    _run("tar", "-xzf", archive, "-C", workspace)
    (release,) = workspace.iterdir()
    _run("env", "--ignore-environment", release / "python/bin/python3", "-I", "-c", _IMPORT_ALL)
    environment = {"PATH": os.defpath, "SWARMPY_STATE_DIR": str(workspace / "state")}
    with closing(LoopbackBlock()) as network:
        command = ["timeout", "300", "sh", "-c", _SMOKE_TEST, "sh", str(release / "bin"), network.address(1)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"a node from the archive could not run a service:\n{done.stdout}{done.stderr}")
    _run(sys.executable, "-m", "scripts.try_upgrade", archive)


def _project() -> dict[str, Any]:
    project: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    return project


def _run(*command: str | Path) -> None:
    if subprocess.run(command, cwd=ROOT, check=False).returncode:
        sys.exit(f"this step failed: {' '.join(map(str, command[:4]))} ...")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path, nargs="?", default=ROOT / "dist", help="output directory")
    directory: Path = parser.parse_args().directory
    if missing := [program for program in ("micromamba", "cc", "strip", "npm") if not shutil.which(program)]:
        sys.exit(f"the archive cannot be built without {', '.join(missing)}: install that first")
    with tempfile.TemporaryDirectory() as workspace, tempfile.TemporaryDirectory() as elsewhere:
        release, manifest = build(Path(workspace))
        archive = pack(release, manifest, Path(workspace))
        shutil.rmtree(Path(workspace, "builder"))  # so that the archive cannot depend on it
        try_out(archive, Path(elsewhere))
        directory.mkdir(parents=True, exist_ok=True)
        digest = hashlib.sha256(archive.read_bytes()).hexdigest()
        print(shutil.copy(archive, directory))
        (directory / f"{archive.name}.sha256").write_text(f"{digest}  {archive.name}\n")


if __name__ == "__main__":
    main()
