"""Image layers made of packages from Debian, conda-forge and npm. They are cached in .cache/apps.

Debian's packages are only unpacked. Their installer scripts would take most of the time, and would create databases
and keys that an image must not have.
"""

from __future__ import annotations

import fcntl
import functools
import hashlib
import os
import re
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT

CACHE: Final = ROOT / ".cache" / "apps"
_UNUSED_PACKAGES: Final = re.compile(
    r"(lib)?perl.*|.*-perl|libllvm.*|libz3.*|locales|systemd.*|dpkg|debconf|passwd|adduser|fonts-.*|galera.*|iproute2"
)
_UNUSED_FILES: Final = (
    "usr/share/doc usr/share/man usr/share/info usr/share/locale usr/share/zoneinfo/right usr/lib/*/gconv "
    "opt/conda/include opt/conda/conda-meta opt/conda/share/doc opt/conda/share/man opt/conda/lib/*.a"
)
_APT_GET: Final = ("apt-get", "-o", f"Dir::State::status={os.devnull}", "-o", "Dir::Cache::pkgcache=")
"""An apt-get command that acts as if no package were installed."""
_SET_UP: Final = """
mount -t overlay overlay -o lowerdir=lower,upperdir=root,workdir=work merged
PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot merged /bin/bash -ec "$1"
"""


@dataclass(frozen=True)
class Layer:
    """The recipe of a layer. Package names are separated by spaces.

    Args:
        conda: installed in /opt/conda.
        npm: installed in /usr/local/lib/node_modules.
        script: Bash commands that then run inside the image.
    """

    name: str
    parent: Layer | None
    debian: str = ""
    conda: str = ""
    npm: str = ""
    script: str = ""

    @property
    def chain(self) -> tuple[Layer, ...]:
        """This layer and those below it, lowest first."""
        return (*self.parent.chain, self) if self.parent else (self,)


def layer_file(layer: Layer) -> Path:
    """Return a layer's tar file, whose name is its SHA-256 digest. Build it unless it is cached."""
    recipe = repr((layer, _UNUSED_PACKAGES.pattern, _UNUSED_FILES))
    link = CACHE / "layers" / f"{layer.name}-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"
    link.parent.mkdir(parents=True, exist_ok=True)
    with link.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not link.exists():
            print(f"Building the layer {layer.name}, once.", flush=True)
            with tempfile.TemporaryDirectory(dir=link.parent.resolve()) as scratch:
                archive = _build(layer, Path(scratch))
                with archive.open("rb") as file:
                    digest = hashlib.file_digest(file, "sha256").hexdigest()
                archive.rename(link.with_name(digest))
            link.symlink_to(digest)
    return link.resolve()


def _build(layer: Layer, scratch: Path) -> Path:
    def run(*command: str | Path) -> None:
        subprocess.run(command, cwd=scratch, check=True, stdout=subprocess.DEVNULL, umask=0o022)

    run("mkdir", "root", "lower", "work", "merged")
    below = layer.chain[:-1]
    if packages := _with_dependencies(layer.debian).difference(*(_with_dependencies(lower.debian) for lower in below)):
        run(*_APT_GET, "-qq", "-o", "APT::Sandbox::User=root", "download", *packages)
    for package in sorted(scratch.glob("*.deb")):
        run("dpkg-deb", "--extract", package, "root")
    if layer.conda:
        prefix = ("--prefix", scratch / "root/opt/conda", "--relocate-prefix", "/opt/conda")
        run("micromamba", "create", "-qy", "--always-copy", *prefix, "-c", "conda-forge", *layer.conda.split())
    if layer.npm:
        options = ("--prefix=root/usr/local/lib", "--omit=optional", "--ignore-scripts", "--no-audit")
        run("npm", "install", "--loglevel=error", *options, *layer.npm.split())
    run("sh", "-ec", f"cd root; rm -rf {_UNUSED_FILES}")
    if layer.script:
        for lower in below:
            run("tar", "-xf", layer_file(lower), "--numeric-owner", "-C", "lower")
        run("unshare", "--mount", "--net", "sh", "-ec", _SET_UP, "sh", layer.script)
    run("tar", "-cf", "layer.tar", "--numeric-owner", "--sort=name", "-C", "root", ".")
    return scratch / "layer.tar"


@functools.cache
def _with_dependencies(packages: str) -> frozenset[str]:
    """Return what apt would install for these packages on an empty system."""
    if not packages:
        return frozenset()
    command = [*_APT_GET, "--simulate", "--no-install-recommends", "install", *packages.split()]
    names = re.findall(r"^Inst (\S+)", subprocess.check_output(command, text=True), re.MULTILINE)
    return frozenset(name for name in names if not _UNUSED_PACKAGES.fullmatch(name))
