"""Debian's file system with chosen packages, which mmdebstrap builds from this machine's apt mirror."""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT

CACHE: Final = (ROOT / ".cache" / "trial").resolve()
# Documentation, translations, and PostgreSQL's optional JIT compiler.
_UNUSED: Final = (
    "usr/share/doc usr/share/man usr/share/locale usr/share/i18n usr/share/zoneinfo/right usr/lib/*/gconv",
    "usr/lib/*/libLLVM* usr/lib/*/libz3* usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit*",
)
_PRIVATE: Final = "etc/ssl/private/*"
"""The key that the ssl-cert package generates."""


def bootstrap(suite: str, variant: str, packages: Sequence[str], unused: Sequence[str] = ()) -> Path:
    """Return the path of the file system as a tar file, building it unless it is cached.

    Args:
        unused: patterns of further paths to leave out.
    """
    options = [
        *(f"--variant={variant}", f"--include={','.join(packages)}", "--dpkgopt=force-confold"),
        '--essential-hook=mkdir "$1/etc/postgresql-common"',
        '--essential-hook=echo "create_main_cluster = false" > "$1/etc/postgresql-common/createcluster.conf"',
        f'--customize-hook=cd "$1" && rm -rf {" ".join((*_UNUSED, *unused))} {_PRIVATE}',
    ]
    path = CACHE / f"{suite}-{hashlib.sha256(repr(options).encode()).hexdigest()[:12]}.tar"
    if path.exists():
        return path
    print(f"Building {path}; this takes a few minutes, once.", flush=True)
    CACHE.mkdir(parents=True, exist_ok=True)
    partial = path.with_suffix(".partial.tar")
    with tempfile.NamedTemporaryFile() as download_settings:
        subprocess.run(["apt-config", "dump", "Acquire"], stdout=download_settings, check=True)
        command = ["mmdebstrap", "--quiet", f"--aptopt={download_settings.name}", *options]
        # In its own mount namespace, so that an interrupted build leaves nothing mounted.
        subprocess.run(["unshare", "--mount", *command, suite, str(partial), _mirror()], check=True)
    return partial.rename(path)


def _mirror() -> str:
    query = ["apt-get", "indextargets", "--no-release-info", "--format=$(REPO_URI)", "Identifier: Packages"]
    return next(uri for uri in subprocess.check_output(query, text=True).split() if uri.endswith("/debian/"))
