"""Refusal of a built image that contains a stack's secret. `COPY . .` can copy one there without the user noticing."""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
import re
import tarfile
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

from swarmpy.compose.configs_secrets import StackConfigOrSecret
from swarmpy.deploy.packing.layers import decompressed, read_members
from swarmpy.deploy.packing.project_files import printable
from swarmpy.errors import precondition

_DISTINCTIVE_BYTES: Final = 12
"""A shorter secret, such as `postgres`, may equal unrelated text, so only a file of the same name is its copy."""
_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")


def secret_files(secrets: Iterable[StackConfigOrSecret], contexts: Collection[Path]) -> dict[Path, bytes]:
    """Return the content of each file in a build context that is a secret's source, or a `.env` with a secret.

    A file with nothing but certificates is public, and an image may need it too, in order to trust a CA.
    """
    files, values = list[Path](), list[bytes]()
    for secret in secrets:
        if secret.file is not None and any(map(secret.file.resolve().is_relative_to, contexts)):
            files.append(secret.file)
        elif len(value := secret.text.strip().encode(errors="replace")) >= _DISTINCTIVE_BYTES:
            values.append(value)
    env_files = (file for context in contexts if values for file in context.glob(".env*") if file.is_file())
    files += (file for file in env_files if any(value in file.read_bytes() for value in values))
    contents = {file: file.read_bytes() for file in files if file.is_file()}
    return {file: data for file, data in contents.items() if _CERTIFICATE.sub(b"", data).strip()}


def find_copy(files: Mapping[Path, bytes], layer: Path) -> tuple[Path, str] | None:
    """Return one of `files` that a layer contains, with its path in the image."""
    sizes = set(map(len, files.values()))
    # Docker accepts some layers that tarfile cannot read to the end, such as a layer of zero bytes.
    with layer.open("rb") as packed, decompressed(packed) as plain, contextlib.suppress(tarfile.TarError):
        for member, copy in read_members(plain):
            data = copy.read() if copy is not None and member.size in sizes else None
            for file in (file for file, own in files.items() if own == data):
                if member.size >= _DISTINCTIVE_BYTES or file.name == posixpath.basename(member.name):
                    return file, posixpath.normpath(f"/{member.name.lstrip('/')}")
    return None


class SecretGuard:
    """Checks each layer of a build once, before it is sent."""

    def __init__(self, files: Mapping[Path, bytes]) -> None:
        self._files = files
        self._clean: set[Path] = set()

    async def check(self, layer: Path) -> None:
        """Raise FAILED_PRECONDITION if a layer contains a secret."""
        if not self._files or layer in self._clean:
            return
        if found := await asyncio.to_thread(find_copy, self._files, layer):
            file, path = found
            # The image may have the file under a new name, or have its twin, such as the example that it was made from.
            names = dict.fromkeys((file.name, posixpath.basename(path)))
            lines = f"line{'s' * (len(names) > 1)} {' and '.join(f'`**/{name}`' for name in names)}"
            raise precondition(
                printable(
                    f"it contains the secret {file} as {path}, where everyone who gets the image could read "
                    f"it: add the {lines} to .dockerignore; if the build needs the file, mount it "
                    "with `build.secrets`"
                )
            )
        self._clean.add(layer)
