"""Downloads of pinned parts into the cache, from the sources that the user has configured for conda and pip."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import aiohttp
import certifi
import yaml
from rattler import Channel, ChannelConfig
from rattler.exceptions import InvalidChannelError, InvalidUrlError
from yarl import URL

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.provision.assembly.cache import Cache
from swarmpy.provision.assembly.lock import ArchiveParts, Part, pip_download_arguments
from swarmpy.security.tls_client import client_context
from swarmpy.util.aio.processes import run_process
from swarmpy.util.units import human_bytes

MIRROR_VARIABLE: Final = "CONDA_CHANNEL_ALIAS"
STALL_TIMEOUT_S: Final = 60.0
PIP_TIMEOUT_S: Final = 3600.0
_MAX_DETAIL_LENGTH: Final = 300
_CONDA_SOURCE: Final = f"name a mirror in {MIRROR_VARIABLE}"
_PIP_SOURCE: Final = "name a mirror in PIP_INDEX_URL"


def conda_forge_url(environ: Mapping[str, str]) -> URL:
    """Return the URL of conda-forge, honoring conda's `channel_alias` from the environment or `~/.condarc`."""
    alias = environ.get(MIRROR_VARIABLE)
    condarc = Path(environ.get("CONDARC") or Path(environ.get("HOME") or Path.home(), ".condarc"))
    try:
        if not alias and condarc.is_file():
            settings = yaml.safe_load(condarc.read_bytes())
            alias = settings.get("channel_alias") if isinstance(settings, dict) else None
        return URL(Channel("conda-forge", ChannelConfig(f"{str(alias).rstrip('/')}/") if alias else None).base_url)
    except (OSError, yaml.YAMLError, InvalidChannelError, InvalidUrlError) as error:
        raise invalid(f"{MIRROR_VARIABLE} or the channel_alias in {condarc} is not a URL: correct it") from error


class Downloader:
    """Downloads the packages that are not in the cache. `report` receives a line for each download."""

    def __init__(self, environ: Mapping[str, str], cache: Cache, report: Callable[[str], None]) -> None:
        self._environ, self._cache, self._report = environ, cache, report

    async def fetch(self, architecture: str, parts: ArchiveParts) -> dict[Part, Path]:
        """Return the verified file of each part. Finished downloads stay in the cache if a later download fails.

        Raises:
            SwarmError: UNAVAILABLE if a download fails; CORRUPT if a file is not the pinned one.
            OSError: the cache or the temporary directory cannot be written.
        """
        wanted = (*parts.conda, *parts.wheels)
        missing = await asyncio.to_thread(lambda: {part for part in wanted if not self._has(part)})
        for part in filter(missing.__contains__, parts.conda):
            self._report(f"downloading {part.name} {part.version} ({human_bytes(part.size_bytes)})")
            data = await _download(conda_forge_url(self._environ) / parts.subdir / part.file_name, part)
            await asyncio.to_thread(self._keep, part, data, _CONDA_SOURCE)
        if wheels := [part for part in parts.wheels if part in missing]:
            size = human_bytes(sum(part.size_bytes for part in wheels))
            self._report(f"downloading {len(wheels)} Python packages ({size})")
            with tempfile.TemporaryDirectory(prefix="swarmpy-") as directory:
                await self._run_pip(architecture, wheels, Path(directory))
                await asyncio.to_thread(self._keep_wheels, wheels, Path(directory))
        return {part: self._cache.directory / _cache_name(part) for part in wanted}

    def _has(self, part: Part) -> bool:
        path = self._cache.find(_cache_name(part))
        return path is not None and hashlib.sha256(path.read_bytes()).hexdigest() == part.sha256

    def _keep(self, part: Part, data: bytes, other_source: str) -> None:
        if hashlib.sha256(data).hexdigest() != part.sha256:
            raise _wrong_checksum(part.file_name, other_source)
        with self._cache.create(_cache_name(part)) as file:
            file.write(data)

    def _keep_wheels(self, wheels: Sequence[Part], directory: Path) -> None:
        for part in wheels:
            self._keep(part, (directory / part.file_name).read_bytes(), _PIP_SOURCE)

    async def _run_pip(self, architecture: str, wheels: Sequence[Part], directory: Path) -> None:
        # Several wheels of one version may suit the server. The hashes make pip choose the pinned wheel.
        requirements = directory / "requirements.txt"
        requirements.write_text(
            "".join(f"{wheel.name}=={wheel.version} --hash=sha256:{wheel.sha256}\n" for wheel in wheels)
        )
        try:
            done = await run_process(
                *(sys.executable, "-P", *pip_download_arguments(architecture), "--no-cache-dir"),
                *("--requirement", requirements, "--dest", directory),
                timeout_s=PIP_TIMEOUT_S,
                stderr=asyncio.subprocess.STDOUT,
                env={**self._environ, "TMPDIR": str(directory)},  # so that a killed pip leaves no files
            )
        except TimeoutError as error:
            raise _interrupted("the Python packages") from error
        if done.returncode:
            raise _explain_pip(done.stdout.decode(errors="replace"), wheels, directory)


def _cache_name(part: Part) -> str:
    return f"{part.sha256[:16]}-{part.file_name}"


async def _download(url: URL, part: Part) -> bytes:
    """Return a file's content. The download stops once it exceeds the pinned size."""
    tls = client_context()
    tls.load_verify_locations(certifi.where())  # on some Macs, Python has no root certificates
    timeout = aiohttp.ClientTimeout(connect=STALL_TIMEOUT_S, sock_read=STALL_TIMEOUT_S)
    data = bytearray()
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout, trust_env=True) as session,
            session.get(url, ssl=tls, raise_for_status=True) as response,
        ):
            while len(data) <= part.size_bytes and (chunk := await response.content.readany()):
                data += chunk
    except (aiohttp.ClientError, TimeoutError) as error:
        if data or isinstance(error, aiohttp.ClientPayloadError):
            raise _interrupted(part.file_name) from error
        # Do not print the error itself where it quotes the URL, because a mirror's URL may contain a password.
        if isinstance(error, aiohttp.ClientResponseError):
            cause = f"HTTP status {error.status}"
        else:
            cause = str(error) if isinstance(error, aiohttp.ClientConnectorError) else "no response"
        raise _unreachable(f"{part.file_name} from {url.host}", cause, _CONDA_SOURCE) from error
    return bytes(data)


def _explain_pip(output: str, wheels: Sequence[Part], directory: Path) -> SwarmError | OSError:
    """Return the error for a failed pip run. The cause is read from pip's output, as the exit status lacks it."""
    for number in (errno.ENOSPC, errno.EDQUOT):
        if f"[Errno {number}]" in output:
            return OSError(number, os.strerror(number), str(directory.parent))
    if any(sign in output for sign in ("incomplete-download", "IncompleteRead", "Connection broken")):
        return _interrupted("the Python packages")
    if damaged := [part.file_name for part in wheels if f"Expected sha256 {part.sha256}" in output]:
        return _wrong_checksum(damaged[0], _PIP_SOURCE)
    lines = output.strip().splitlines() or ["no output"]
    # pip reports the cause of a failed connection only in its warnings about retries.
    line = next((line for line in lines if "Retrying" in line), lines[-1]).rpartition("broken by ")[2]
    cause = "".join(filter(str.isprintable, line))[:_MAX_DETAIL_LENGTH]
    return _unreachable("the Python packages", f"pip: {cause}", _PIP_SOURCE)


def _unreachable(what: str, cause: str, other_source: str) -> SwarmError:
    return SwarmError(
        Code.UNAVAILABLE,
        f"cannot download {what} ({cause}): check this machine's network and HTTPS_PROXY, {other_source}, or pass "
        "an existing archive with --archive",
    )


def _interrupted(what: str) -> SwarmError:
    message = f"the download of {what} was interrupted: check this machine's network, and run the command again"
    return SwarmError(Code.UNAVAILABLE, message)


def _wrong_checksum(file_name: str, other_source: str) -> SwarmError:
    return SwarmError(
        Code.CORRUPT,
        f"the download of {file_name} does not have its pinned checksum, and was discarded: run the command again; if "
        f"this repeats, a proxy or mirror alters the file, so {other_source}",
    )
