"""A registry on the loopback interface that receives single layers from `docker push`, during one export.

`docker save` writes every layer of an image, which takes seconds for a large base. A push skips what the registry has,
so this one claims to have every blob except the wanted ones. It serves nothing, and its path is a random secret.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import logging
import secrets
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final, NoReturn

from aiohttp import StreamReader, web

from swarmpy.deploy.packing.layers import DEFAULT_PACKING, PackedLayer, Packing, pack_layer_file, receive_layer
from swarmpy.registry.manifests import LAYERS, MAX_MANIFEST_BYTES, digest_of

_HOST: Final = "127.0.0.1"
_CHUNK_BYTES: Final = 1 << 20
_DIGEST_HEADER: Final = "Docker-Content-Digest"


class PushReceiver:
    """A minimal registry that receives the wanted layers of an image from `docker push`.

    Attributes:
        reference: the name to push.
        wanted: the digests that it claims not to have.
        files: the received blobs, by the digest that the daemon gave.
        manifests: the layer digests of each received image manifest.
    """

    def __init__(self, directory: Path, packing: Packing) -> None:
        self.reference = ""
        self.wanted: set[str] = set()
        self.files: dict[str, Path] = {}
        self.manifests: list[list[str]] = []
        self.repository = f"swarmpy-{secrets.token_hex(16)}"
        self._directory, self._packing = directory, packing
        self._described: dict[Path, PackedLayer | None] = {}
        self._write_errors = asyncio.Queue[OSError](1)

    async def raise_write_error(self) -> NoReturn:
        """Wait until storing a layer fails, and raise that error. Otherwise dockerd would retry for a minute."""
        raise await self._write_errors.get()

    async def layer(self, digest: str) -> PackedLayer:
        """Return a received layer. Raises CORRUPT."""
        path = self.files[digest]
        if described := self._described[path]:
            return described
        return await asyncio.to_thread(pack_layer_file, path, self._packing)

    def routes(self) -> list[web.RouteDef]:
        root = f"/v2/{self.repository}"
        upload = f"{root}/blobs/uploads/{{upload:[0-9a-f]+}}"
        return [
            web.get("/v2/", self._ping),
            web.head(f"{root}/blobs/{{digest}}", self._has_blob),
            web.post(f"{root}/blobs/uploads/", self._start_upload),
            web.patch(upload, self._write),
            web.put(upload, self._write),
            web.head(f"{root}/manifests/{{name}}", self._has_manifest),
            web.put(f"{root}/manifests/{{name}}", self._put_manifest),
        ]

    async def _ping(self, request: web.Request) -> web.Response:
        return web.json_response({}, headers={"Docker-Distribution-API-Version": "registry/2.0"})

    async def _has_blob(self, request: web.Request) -> web.Response:
        digest = request.match_info["digest"]
        if digest in self.wanted:
            return web.Response(status=404)
        return web.Response(
            body=b"?", headers={_DIGEST_HEADER: digest}
        )  # dockerd needs a Content-Length, but it need not be the real size of the blob

    async def _has_manifest(self, request: web.Request) -> web.Response:
        return web.Response(status=404)

    async def _start_upload(self, request: web.Request) -> web.Response:
        upload = secrets.token_hex(8)
        headers = {"Location": f"{request.path}{upload}", "Docker-Upload-UUID": upload, "Range": "0-0"}
        return web.Response(status=202, headers=headers)

    async def _write(self, request: web.Request) -> web.Response:
        upload = request.match_info["upload"]
        path = self._directory / upload
        if request.body_exists or not path.exists():
            body = io.BufferedReader(_BlockingBody(request.content, asyncio.get_running_loop()), _CHUNK_BYTES)
            try:
                self._described[path] = await asyncio.to_thread(receive_layer, body, path, self._packing)
            except OSError as error:
                if not isinstance(error, ConnectionError) and self._write_errors.empty():
                    self._write_errors.put_nowait(error)
                raise
        last_byte = max(path.stat().st_size - 1, 0)
        headers = {"Location": request.path, "Docker-Upload-UUID": upload, "Range": f"0-{last_byte}"}
        if request.method == "PATCH":
            return web.Response(status=202, headers=headers)
        digest = request.query["digest"]
        self.files[digest] = path
        return web.Response(status=201, headers={**headers, _DIGEST_HEADER: digest})

    async def _put_manifest(self, request: web.Request) -> web.Response:
        layers = (await request.json()).get("layers")
        if layers and all(layer["mediaType"] in LAYERS for layer in layers):  # neither an index nor an attestation
            self.manifests.append([layer["digest"] for layer in layers])
        return web.Response(status=201, headers={_DIGEST_HEADER: digest_of(await request.read())})


class _BlockingBody(io.RawIOBase):
    """A request's body, for a thread to read."""

    def __init__(self, body: StreamReader, loop: asyncio.AbstractEventLoop) -> None:
        self._body, self._loop = body, loop

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = asyncio.run_coroutine_threadsafe(self._read(len(buffer)), self._loop).result()
        buffer[: len(data)] = data
        return len(data)

    async def _read(self, max_bytes: int) -> bytes:
        # gzip and tarfile keep reading after EOF, which would make aiohttp log a stack trace. So check for EOF first.
        return b"" if self._body.at_eof() else await self._body.read(max_bytes)


@contextlib.asynccontextmanager
async def receive_pushes(directory: Path, packing: Packing = DEFAULT_PACKING) -> AsyncIterator[PushReceiver]:
    """Run a receiver that stores blobs in `directory`."""
    receiver = PushReceiver(directory, packing)
    application = web.Application(client_max_size=MAX_MANIFEST_BYTES)
    application.add_routes(receiver.routes())
    # Silence aiohttp's log, because the daemon always tries TLS first. Real errors still show as a failed push.
    runner = web.AppRunner(application, access_log=None, logger=logging.Logger(__name__, logging.CRITICAL))
    await runner.setup()
    try:
        await web.TCPSite(runner, _HOST, 0).start()
        receiver.reference = f"{_HOST}:{runner.addresses[0][1]}/{receiver.repository}"
        yield receiver
    finally:
        await runner.cleanup()
