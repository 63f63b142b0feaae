"""Detection of a stack's secret files in a built image. `COPY . .` can copy them there without the user noticing."""

from __future__ import annotations

import contextlib
import posixpath
import tarfile
from collections.abc import Collection, Iterable
from pathlib import Path

from swarmpy.deploy.packing.layers import decompressed, read_members


def find_copies(files: Collection[Path], layers: Iterable[Path]) -> dict[Path, str]:
    """Return the path in the image of each of `files` that a layer contains with the same name and content."""
    contents = {file: data for file in files if file.is_file() and (data := file.read_bytes())}
    wanted = {(file.name, len(data)) for file, data in contents.items()}
    found: dict[Path, str] = {}
    for layer in layers if wanted else ():
        # Docker accepts some layers that tarfile cannot read to the end, such as a layer of zero bytes.
        with layer.open("rb") as packed, decompressed(packed) as plain, contextlib.suppress(tarfile.TarError):
            for member, copy in read_members(plain):
                name = posixpath.basename(member.name)
                if copy is not None and (name, member.size) in wanted:
                    data = copy.read()
                    same = (file for file, own in contents.items() if (file.name, own) == (name, data))
                    found |= dict.fromkeys(same, posixpath.normpath(f"/{member.name.lstrip('/')}"))
    return found
