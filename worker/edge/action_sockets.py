"""The sockets on which HAProxy's Lua actions call the worker: to check a password, and to wake a service.

HAProxy's own user lists are part of its configuration, so they cannot change while it runs.
"""

from __future__ import annotations

import asyncio
import base64
import ctypes
import hmac
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Final

import structlog

log = structlog.get_logger()

MAX_PENDING: Final = 32
_TIMEOUT_S: Final = 10.0
_MAX_LINE_BYTES: Final = 2048
_CRYPT_DATA_BYTES: Final = 256 * 1024  # more than `struct crypt_data` in glibc and in libxcrypt

_WAKE_TIMEOUT_S: Final = 5.0
_MAX_WAKE_LINE_BYTES: Final = 128


@cache
def _libcrypt() -> ctypes.CDLL:
    """Load libcrypt, which HAProxy also needs. It is called directly because Python 3.13 has no `crypt` module."""
    library = ctypes.CDLL("libcrypt.so.1")
    library.crypt_r.restype = ctypes.c_char_p
    return library


def is_authorized(htpasswd: str, authorization: bytes) -> bool:
    """Return whether an Authorization header has the password of a user in the htpasswd text."""
    scheme, _, encoded = authorization.strip().partition(b" ")
    try:
        user, _, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except ValueError:
        return False
    entries = (line.strip().split(b":") for line in htpasswd.encode().splitlines() if not line.startswith(b"#"))
    hashes = {entry[0]: entry[1] for entry in entries if len(entry) > 1 and entry[1].startswith(b"$")}
    if scheme.lower() != b"basic" or b"\0" in password or not hashes:
        return False
    # For an unknown user, check some other hash, so that the response time does not reveal which users exist.
    expected = hashes.get(user) or next(iter(hashes.values()))
    actual = _libcrypt().crypt_r(password, expected, ctypes.create_string_buffer(_CRYPT_DATA_BYTES))
    return hmac.compare_digest(actual or b"", expected) and user in hashes


class PasswordChecker:
    """Answers each line `<digest of an htpasswd text> <Authorization header>` with allow, deny or unavailable.

    Hashes are slow by design, so only one is computed at a time.

    Args:
        find_htpasswd: takes a digest, and returns the htpasswd text with that digest, or an empty string.
    """

    def __init__(self, find_htpasswd: Callable[[str], str]) -> None:
        self._find_htpasswd = find_htpasswd
        self._lock = asyncio.Lock()
        self._pending = 0

    async def listen(self, path: Path) -> asyncio.Server:
        """Start serving on a socket whose parent directories admit only this user, and HAProxy inside its chroot."""
        server = await asyncio.start_unix_server(self._serve, path, limit=_MAX_LINE_BYTES)
        await asyncio.to_thread(path.chmod, 0o666)
        return server

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._pending += 1
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                digest, _, authorization = (await reader.readline()).partition(b" ")
                writer.write(await self._check(digest.decode(), authorization))
        except (OSError, ValueError) as error:
            log.warning("password_check_failed", error=repr(error))
        finally:
            self._pending -= 1
            writer.close()

    async def _check(self, digest: str, authorization: bytes) -> bytes:
        if self._pending > MAX_PENDING:
            return b"unavailable\n"
        async with self._lock:
            is_allowed = await asyncio.to_thread(is_authorized, self._find_htpasswd(digest), authorization)
        return b"allow\n" if is_allowed else b"deny\n"


async def listen_for_wake_requests(path: Path, on_request: Callable[[str], None]) -> asyncio.Server:
    """Pass the service ID that each connection sends to `on_request`.

    The socket's parent directories must admit only this user, and HAProxy inside its chroot.
    """

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(_WAKE_TIMEOUT_S):
                on_request((await reader.readline()).decode().strip())
            writer.write(b"ok\n")
        except (OSError, ValueError) as error:
            log.warning("wake_request_failed", error=repr(error))
        finally:
            writer.close()

    server = await asyncio.start_unix_server(serve, path, limit=_MAX_WAKE_LINE_BYTES)
    await asyncio.to_thread(path.chmod, 0o666)
    return server
