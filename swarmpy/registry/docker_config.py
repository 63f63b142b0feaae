"""Docker's config.json: registry credentials, stored in the file itself or in the credential helpers it names."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from swarmpy.errors import invalid, precondition
from swarmpy.registry.credential_helpers import CredentialHelper
from swarmpy.registry.credentials import Credentials, decode_auth, encode_auth
from swarmpy.registry.reference import DEFAULT_DOMAIN, LEGACY_ADDRESS, domain_of
from swarmpy.util.files import write_atomic

AUTH_CONFIG_VARIABLE: Final = "DOCKER_AUTH_CONFIG"
"""Environment variable in which CI systems pass credentials, in the JSON format of config.json."""

_PROXIES: Final = {
    "HTTP_PROXY": "httpProxy",
    "HTTPS_PROXY": "httpsProxy",
    "NO_PROXY": "noProxy",
    "FTP_PROXY": "ftpProxy",
    "ALL_PROXY": "allProxy",
}


def config_path(environment: Mapping[str, str], home: Path) -> Path:
    """Return the path of Docker's config.json: in `DOCKER_CONFIG` if set, otherwise in `~/.docker`."""
    return Path(environment.get("DOCKER_CONFIG") or home / ".docker") / "config.json"


def server_key(registry: str) -> str:
    """Return a registry's key in config.json."""
    return LEGACY_ADDRESS if domain_of(registry) == DEFAULT_DOMAIN else registry


def same_server(key: str, registry: str) -> bool:
    """Return whether a config.json key, in any form that Docker clients have used, refers to `registry`."""
    return domain_of(key) == domain_of(registry)


@dataclass(frozen=True, slots=True)
class DockerConfig:
    """A `Keychain` backed by the config.json at `path`, which is reread on each call and need not exist.

    `given` is the value of `DOCKER_AUTH_CONFIG`, whose credentials take precedence over the file.
    """

    path: Path
    helper_deadline_s: float = 30.0
    given: str = field(default="", repr=False)

    async def get(self, registry: str) -> Credentials | None:
        """Return the credentials for a registry, or None if there are none.

        Raises:
            SwarmError: if the file cannot be read or the credential helper fails.
        """
        if (
            self.given
            and (
                found := _find_credentials(
                    _parse_config(self.given.encode(), AUTH_CONFIG_VARIABLE), registry, AUTH_CONFIG_VARIABLE
                )
            )
            is not None
        ):
            return found
        document = await asyncio.to_thread(self._read)
        helper = self._helper(document, registry)
        if helper is not None:
            return await helper.get(server_key(registry))
        return _find_credentials(document, registry, self.path)

    async def stored_username(self, registry: str) -> str:
        """Return the username stored in the file itself for a registry, or an empty string. Ignores helpers.

        Raises:
            SwarmError: if the file cannot be read.
        """
        found = _find_credentials(await asyncio.to_thread(self._read), registry, self.path)
        return found.username if found else ""

    async def proxies(self) -> dict[str, str]:
        """Return the user's proxy settings as environment variables for containers and builds, in upper and lower case.

        Raises:
            SwarmError: if the file cannot be read.
        """
        chosen = _section(await asyncio.to_thread(self._read), "proxies", self.path).get("default")
        named = {name: chosen.get(key) for name, key in _PROXIES.items()} if isinstance(chosen, dict) else {}
        return {spelling: str(value) for name, value in named.items() if value for spelling in (name, name.lower())}

    async def store(self, registry: str, credentials: Credentials) -> str:
        """Save credentials and return where they were stored: the helper's program name or the file's path."""
        document = await asyncio.to_thread(self._read)
        helper = self._helper(document, registry)
        key = server_key(registry)
        if helper is not None:
            await helper.store(key, credentials)
            # Like Docker, write an empty entry, so that `logout` and other clients can see the login.
            await asyncio.to_thread(self._put, key, {})
            return helper.program
        token = credentials.identity_token
        secret = {"auth": encode_auth(credentials.username, credentials.password)}
        await asyncio.to_thread(self._put, key, {"identitytoken": token, **secret} if token else secret)
        return str(self.path)

    async def erase(self, registry: str) -> bool:
        """Remove a registry's credentials, and return whether there were any."""
        document = await asyncio.to_thread(self._read)
        helper = self._helper(document, registry)
        known = any(same_server(key, registry) for key in _section(document, "auths", self.path))
        if helper is not None:
            known = known or await helper.get(server_key(registry)) is not None
            await helper.erase(server_key(registry))
        await asyncio.to_thread(self._drop, registry)
        return known

    def _helper(self, document: Mapping[str, Any], registry: str) -> CredentialHelper | None:
        helpers = _section(document, "credHelpers", self.path)
        key = server_key(registry)
        name = helpers.get(registry) or helpers.get(key) or document.get("credsStore")
        return CredentialHelper(str(name), self.helper_deadline_s) if name else None

    def _read(self) -> dict[str, Any]:
        try:
            return _parse_config(self.path.read_bytes(), self.path)
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise precondition(f"cannot read {self.path}: {error.strerror}") from error

    def _put(self, key: str, entry: Mapping[str, str]) -> None:
        document = self._read()
        document["auths"] = {**_section(document, "auths", self.path), key: dict(entry)}
        self._write(document)

    def _drop(self, registry: str) -> None:
        document = self._read()
        auths = _section(document, "auths", self.path)
        kept = {key: entry for key, entry in auths.items() if not same_server(key, registry)}
        if kept != auths:
            document["auths"] = kept
            self._write(document)

    def _write(self, document: Mapping[str, Any]) -> None:
        # Write through symlinks rather than replacing them: users may keep the file elsewhere.
        path = Path(os.path.realpath(self.path))
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise precondition(f"cannot create directory {path.parent}: {error.strerror}") from error
        write_atomic(path, json.dumps(document, indent="\t").encode() + b"\n")


def _parse_config(text: bytes, where: Path | str) -> dict[str, Any]:
    try:
        document = json.loads(text or b"{}")
    except ValueError as error:
        raise invalid(f"{where} is not JSON: {error}") from error
    if not isinstance(document, dict):
        raise invalid(f"{where} does not contain a JSON object")
    return document


def _section(document: Mapping[str, Any], key: str, where: Path | str) -> dict[str, Any]:
    found = document.get(key)
    if found is None:
        return {}
    if not isinstance(found, dict):
        raise invalid(f"{key} in {where} is not a JSON object")
    return found


def _find_credentials(document: Mapping[str, Any], registry: str, where: Path | str) -> Credentials | None:
    """Return a registry's credentials from the document's `auths` section."""
    auths = _section(document, "auths", where)
    found = auths.get(server_key(registry)) or next(
        (value for key, value in sorted(auths.items()) if same_server(key, registry)), None
    )
    return _parse_entry(found, f"the entry for {registry} in {where}") if found else None


def _parse_entry(entry: object, where: str) -> Credentials | None:
    if not isinstance(entry, dict):
        raise invalid(f"{where} is not a JSON object")
    known = decode_auth(str(entry["auth"]), where) if entry.get("auth") else Credentials()
    token = str(entry.get("identitytoken") or "")
    if token:
        return Credentials(known.username, known.password, token)
    if known.username:
        return known
    return Credentials(str(entry["username"]), str(entry.get("password") or "")) if entry.get("username") else None
