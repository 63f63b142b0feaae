"""Adds xterm.js, the dashboard's terminal, to the package when it is built. pyproject.toml names this step.

npm downloads the pinned packages and runs none of their code. Without npm or a registry, the build continues, and the
dashboard shows the `service exec` command in place of the terminal.
"""

from __future__ import annotations

import base64
import hashlib
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from setuptools.command.build_py import build_py

VENDOR = Path("swarmpy/dashboard/static/vendor")
LINKED_PACKAGES = ("manager", "worker")
NPM_TIMEOUT_S = 60
PACKAGES = {
    "@xterm/xterm@6.0.0": (
        "sha512-TQwDdQGtwwDt+2cgKDLn0IRaSxYu1tSUjgKarSDkUM0ZNiSRXFpjxEsvc/Zgc5kq5omJ+V0a8/kIM2WD3sMOYg==",
        {"lib/xterm.mjs": "xterm.mjs", "css/xterm.css": "xterm.css", "LICENSE": "xterm.LICENSE"},
    ),
    "@xterm/addon-fit@0.11.0": (
        "sha512-jYcgT6xtVYhnhgxh3QgYDnnNMYTcf8ElbxxFzX0IZo+vabQqSPAjC3c1wJrKB5E19VwQei89QCiZZP86DCPF7g==",
        {"lib/addon-fit.mjs": "addon-fit.mjs", "LICENSE": "addon-fit.LICENSE"},
    ),
}
"""Each package's `dist.integrity` (see `npm view`), and the files to take from it."""


def download(package: str, integrity: str, members: dict[str, str]) -> dict[str, bytes]:
    """Return the wanted files of an npm package. Stop the build if its digest is not the pinned one."""
    with tempfile.TemporaryDirectory() as directory:
        command = ["npm", "pack", "--ignore-scripts", "--fetch-retries=0", package]
        subprocess.run(command, cwd=directory, check=True, capture_output=True, timeout=NPM_TIMEOUT_S)
        (tarball,) = Path(directory).glob("*.tgz")
        digest = "sha512-" + base64.b64encode(hashlib.sha512(tarball.read_bytes()).digest()).decode()
        if digest != integrity:
            raise SystemExit(f"{package} has the digest {digest}, not {integrity}: check npm's registry setting")
        with tarfile.open(tarball) as archive:
            return {name: _read(archive, f"package/{member}") for member, name in members.items()}


def _read(archive: tarfile.TarFile, member: str) -> bytes:
    file = archive.extractfile(member)
    assert file is not None, "the pinned packages have these as regular files"
    return file.read()


class BuildWithTerminal(build_py):  # type: ignore[misc]  # setuptools has no type annotations
    packages: list[str]
    package_dir: dict[str, str]

    def finalize_options(self) -> None:
        super().finalize_options()
        # Git on Windows checks out a symlink as a text file, so point to the real directory. The CLI needs these
        # packages even there, because it installs them on servers.
        for top in LINKED_PACKAGES:
            if Path("swarmpy", top).is_file():
                self.package_dir[f"swarmpy.{top}"] = top
                self.packages += [".".join(("swarmpy", *init.parent.parts)) for init in Path(top).rglob("__init__.py")]

    def run(self) -> None:
        stamp, versions = VENDOR / "VERSIONS", "".join(f"{package}\n" for package in PACKAGES)
        if not stamp.exists() or stamp.read_text() != versions:
            shutil.rmtree(VENDOR, ignore_errors=True)
            try:
                packages = [download(package, *pin) for package, pin in PACKAGES.items()]
            except (OSError, subprocess.SubprocessError) as error:
                self.warn(f"building without the dashboard's terminal, because npm failed: {error}")
            else:
                VENDOR.mkdir()
                for files in packages:
                    for name, data in files.items():
                        (VENDOR / name).write_bytes(data)
                stamp.write_text(versions)
        super().run()
