"""Clients that store keys in an application through its own protocol, and read them back.

All methods raise `CommandError` while the application does not serve.
"""

from __future__ import annotations

import json
import re
import struct
import time
import xmlrpc.client
from dataclasses import dataclass
from typing import Final, Protocol

from scripts.apps.shell import Shell
from scripts.trial.deployment import CommandError

_TIMEOUT_S: Final = 30.0
_PASSWORD: Final = "secret"


def keys_in(text: str) -> set[str]:
    return set(re.findall(r"key\d{4}", text))


def key_name(number: int) -> str:
    return f"key{number:04}"


@dataclass(frozen=True)
class Endpoint:
    """A published port, as seen from the user's machine."""

    shell: Shell
    host: str
    port: int

    async def client(self, program: str, *args: str) -> str:
        """Run a client that takes `-h` and `-p`."""
        address = ("-h", self.host, "-p", str(self.port))
        return await self.shell.run(program, *address, *args, quiet=True, timeout_s=_TIMEOUT_S)

    async def get(self, path: str) -> str:
        return await self._curl(path)

    async def post(self, path: str, body: bytes, media_type: str = "application/x-www-form-urlencoded") -> str:
        return await self._curl(path, "--data-binary", "@-", "--header", f"Content-Type: {media_type}", body=body)

    async def _curl(self, path: str, *options: str, body: bytes = b"") -> str:
        command = ("curl", "-fsS", "--connect-timeout", "3", *options, f"http://{self.host}:{self.port}{path}")
        return await self.shell.run(*command, stdin=body, quiet=True, timeout_s=_TIMEOUT_S)


class Probe(Protocol):
    """One kind of data of an application. A key may be written more than once."""

    async def write(self, at: Endpoint, key: str) -> None: ...

    async def read(self, at: Endpoint) -> str:
        """Return text that contains all stored keys."""


@dataclass(frozen=True)
class Http:
    """Stores keys through the HTTP API of the projects' own applications."""

    add: str = "/notes"
    listing: str = "/notes"

    async def write(self, at: Endpoint, key: str) -> None:
        await at.post(f"{self.add}/{key}", key.encode())

    async def read(self, at: Endpoint) -> str:
        return await at.get(self.listing)


@dataclass(frozen=True)
class Postgres:
    """Stores keys as rows in a table that the project's init script creates."""

    async def write(self, at: Endpoint, key: str) -> None:
        await self._query(at, f"INSERT INTO notes VALUES ('{key}')")

    async def read(self, at: Endpoint) -> str:
        return await self._query(at, "TABLE notes")

    async def _query(self, at: Endpoint, sql: str) -> str:
        return await at.client("psql", "-c", sql, f"user=postgres password={_PASSWORD} connect_timeout=5")


@dataclass(frozen=True)
class Redis:
    async def write(self, at: Endpoint, key: str) -> None:
        await at.client("redis-cli", "-e", "SADD", "notes", key)

    async def read(self, at: Endpoint) -> str:
        return await at.client("redis-cli", "-e", "SMEMBERS", "notes")


@dataclass(frozen=True)
class Mqtt:
    """Stores keys as retained MQTT messages."""

    login = ("-u", "sensor", "-P", _PASSWORD)

    async def write(self, at: Endpoint, key: str) -> None:
        await at.client("mosquitto_pub", *self.login, "--retain", "-q", "1", "-t", f"notes/{key}", "-m", key)

    async def read(self, at: Endpoint) -> str:
        # The broker's next report of its uptime follows the retained messages, and ends the subscription.
        topics = ("-t", "notes/#", "-t", "$SYS/broker/uptime")
        return await at.client("mosquitto_sub", *self.login, "--retained-only", *topics)


@dataclass(frozen=True)
class NodeRed:
    """Stores keys as the labels of Node-RED flows."""

    async def write(self, at: Endpoint, key: str) -> None:
        await at.post("/flow", json.dumps({"label": key, "nodes": []}).encode(), "application/json")

    async def read(self, at: Endpoint) -> str:
        return await at.get("/flows")


@dataclass(frozen=True)
class Prometheus:
    """Stores keys as series, by remote write. The request is so short that each protobuf length takes one byte."""

    async def write(self, at: Endpoint, key: str) -> None:
        def field(number: int, data: bytes) -> bytes:
            return bytes([number << 3 | 2, len(data)]) + data

        now_ms = int(time.time() * 1000)
        varint = bytes([*(now_ms >> shift & 0x7F | 0x80 for shift in range(0, 35, 7)), now_ms >> 35])
        sample = b"\x09" + struct.pack("<d", 1.0) + b"\x10" + varint
        request = field(1, field(1, field(1, b"__name__") + field(2, key.encode())) + field(2, sample))
        snappy_literal = bytes([len(request), (len(request) - 1) << 2]) + request
        await at.post("/api/v1/write", snappy_literal, "application/x-protobuf")

    async def read(self, at: Endpoint) -> str:
        return await at.post("/api/v1/query", b'query={__name__=~"key.*"}[1d]')


@dataclass(frozen=True)
class WordPressPosts:
    """Stores keys as the titles of posts. It completes WordPress's installer whenever that appears."""

    async def write(self, at: Endpoint, key: str) -> None:
        if 'id="setup"' in await at.get("/wp-admin/install.php?step=1"):
            form = f"user_name=admin&admin_email=a@blog.invalid&admin_password={_PASSWORD}&admin_password2={_PASSWORD}"
            await at.post("/wp-admin/install.php?step=2", form.encode())
        await _call_wordpress(at, "wp.newPost", {"post_title": key})

    async def read(self, at: Endpoint) -> str:
        return await _call_wordpress(at, "wp.getPosts", {"number": "1000"})


@dataclass(frozen=True)
class WordPressUploads:
    """Stores keys as files in the media library."""

    async def write(self, at: Endpoint, key: str) -> None:
        await _call_wordpress(at, "wp.uploadFile", {"name": f"{key}.txt", "type": "text/plain", "bits": key.encode()})

    async def read(self, at: Endpoint) -> str:
        library = await _call_wordpress(at, "wp.getMediaLibrary", {})
        urls = [f"http://{at.host}:{at.port}{path}" for path in set(re.findall(r"/wp-content/[^<]+\.txt", library))]
        # Download every file. The error page of a lost file does not contain its key, so the loss is detected.
        return await at.shell.run("curl", "-sS", *urls, quiet=True, timeout_s=_TIMEOUT_S)


async def _call_wordpress(at: Endpoint, method: str, argument: dict[str, str | bytes]) -> str:
    request = xmlrpc.client.dumps((1, "admin", _PASSWORD, argument), method)
    response = await at.post("/xmlrpc.php", request.encode(), "text/xml")
    if "<params>" not in response:
        raise CommandError(f"{method} failed: {' '.join(response.split())[:300]}")
    return response
