"""Discovery of plugins through the sockets and spec files in Docker's plugin directories.

`nas.sock` is the socket of the driver `nas`; `nas.spec` holds an address, and `nas.json` an address with TLS settings.
Each may be in a subdirectory named after the driver. `vieux/sshfs.sock` is the driver `vieux/sshfs`.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
import structlog

from swarmpy.errors import SwarmError, invalid
from swarmpy.security.tls_client import client_context
from swarmpy.worker.volume.plugins.volume import normalize_go_keys

_SUFFIXES: Final = (".sock", ".spec", ".json")
_SCHEMES: Final = ("unix", "tcp", "http", "https")
_MAX_DEPTH: Final = 2
_DOCKER_MANAGED_DIR: Final = re.compile("[0-9a-f]{64}")
"""Matches the directories of Docker Engine's managed plugins, which are private to that engine."""

_log = structlog.get_logger()


def _go_key(field: str) -> str:
    return field.replace("_", "")


class PluginTlsConfig(msgspec.Struct, frozen=True, rename=_go_key):
    """The `TLSConfig` section of a plugin's JSON file. The file paths may be empty."""

    insecure_skip_verify: bool = False
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""

    def context(self) -> ssl.SSLContext:
        """Build the client SSL context. Raises OSError if a file cannot be read."""
        verify = not self.insecure_skip_verify
        return client_context(verify=verify, ca_file=self.ca_file, cert_file=self.cert_file, key_file=self.key_file)


class PluginAddress(NamedTuple):
    """A plugin's address: a Unix socket at `path`, or `host` and `port` with `path` as the URL prefix."""

    path: str
    host: str = ""
    port: int = 0
    certificates: PluginTlsConfig | None = None


class _JsonSpec(msgspec.Struct, frozen=True, rename=_go_key):
    addr: str
    tls_config: dict[str, Any] | None = None


def find_plugins(directories: Iterable[Path]) -> dict[str, PluginAddress]:
    """Return plugin addresses by name. For duplicate names the first wins; in a directory, sockets come first."""
    found: dict[str, PluginAddress] = {}
    for directory in directories:
        for path in sorted(
            _find_plugin_files(directory, _MAX_DEPTH), key=lambda path: (_SUFFIXES.index(path.suffix), path)
        ):
            name = _driver_name(path.relative_to(directory))
            if name in found:
                continue
            try:
                found[name] = _read_address(path)
            except (OSError, SwarmError, msgspec.DecodeError, UnicodeDecodeError) as error:
                _log.warning("plugin_file_ignored", path=str(path), reason=str(error))
    return found


def _find_plugin_files(directory: Path, depth: int) -> Iterator[Path]:
    try:
        entries = sorted(directory.iterdir())
    except OSError:
        return
    for entry in entries:
        if entry.suffix in _SUFFIXES and not entry.is_dir():
            yield entry
        elif depth > 1 and entry.is_dir() and _DOCKER_MANAGED_DIR.fullmatch(entry.name) is None:
            yield from _find_plugin_files(entry, depth - 1)


def _driver_name(path: Path) -> str:
    """Return the driver name: `nas` for `nas.sock` or `nas/nas.sock`, `vieux/sshfs` for `vieux/sshfs.sock`."""
    named = path.with_suffix("")
    return named.name if named.parent.name in ("", named.name) else str(named)


def _read_address(path: Path) -> PluginAddress:
    """Return the plugin address for a `.sock`, `.spec` or `.json` file.

    Raises:
        SwarmError: INVALID_ARGUMENT if the file holds no valid address.
    """
    if path.suffix == ".sock":
        return PluginAddress(str(path))
    if path.suffix == ".spec":
        return parse_address(path.read_text(encoding="utf-8").strip(), None)
    spec = msgspec.convert(normalize_go_keys(msgspec.json.decode(path.read_bytes(), type=dict[str, Any])), _JsonSpec)
    tls = None if spec.tls_config is None else msgspec.convert(normalize_go_keys(spec.tls_config), PluginTlsConfig)
    return parse_address(spec.addr, tls)


def parse_address(text: str, certificates: PluginTlsConfig | None) -> PluginAddress:
    """Parse an address such as `unix:///run/nas.sock`, `tcp://host:port` or `https://host/path`.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError as error:
        raise invalid(f"{text!r} is not an address: {error}") from error
    if parts.scheme == "unix" and parts.path.startswith("/"):
        return PluginAddress(parts.path)
    if parts.scheme not in _SCHEMES or not parts.hostname:
        raise invalid(f"{text!r} is not an address; use one such as unix:///run/nas.sock or tcp://localhost:8080")
    if parts.scheme == "https" and certificates is None:
        certificates = PluginTlsConfig()
    return PluginAddress(
        parts.path.rstrip("/"), parts.hostname, port or (80 if certificates is None else 443), certificates
    )
