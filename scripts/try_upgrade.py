"""Upgrades a node from a release archive to a renumbered copy of it, and rolls it back.

    python -m scripts.try_upgrade ARCHIVE

The tests of `swarm upgrade` run the tests' own Python. The archive's is built for an old glibc and lacks some system
calls, so only this shows that a release can be upgraded from.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from swarmpy.provision.archive import MANIFEST, pack, read_archive
from tests.support.installations import installed_cluster, release_name

NEXT_VERSION: Final = "99.0.0"
TIMEOUT_S: Final = 300.0


def renumbered(archive: Path, directory: Path) -> Path:
    """Write a copy of an archive with the version `NEXT_VERSION` into an empty directory, and return its path."""
    manifest = read_archive(archive).manifest
    subprocess.run(["tar", "-xzf", archive, "-C", directory], check=True)
    (release,) = directory.iterdir()
    (module,) = release.glob("python/lib/*/site-packages/swarmpy/__init__.py")
    module.write_text(module.read_text().replace(f'"{manifest.version}"', f'"{NEXT_VERSION}"'))
    for outdated in (release / MANIFEST, *module.parent.glob("__pycache__/__init__.*")):
        outdated.unlink()
    return pack(release, replace(manifest, version=NEXT_VERSION), directory)


async def upgrade_and_roll_back(old: Path, new: Path) -> None:
    async with installed_cluster(old) as cluster:
        upgrade = (str(new), "--snapshot", str(cluster.root / "snapshot"))
        for arguments, expected in ((upgrade, new), (("--rollback",), old)):
            done = await cluster.manager.cli("swarm", "upgrade", *arguments, timeout_s=TIMEOUT_S)
            if cluster.current(cluster.manager) != release_name(expected):
                sys.exit(f"the node does not run {expected.name} after `swarm upgrade {arguments[0]}`:\n{done.out}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("archive", type=Path)
    archive: Path = parser.parse_args().archive
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(upgrade_and_roll_back(archive, renumbered(archive, Path(directory))))


if __name__ == "__main__":
    main()
