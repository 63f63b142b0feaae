"""A BuildKit client that behaves like buildx: one connection for requests, and one session that serves its files."""

from __future__ import annotations

import asyncio
import contextlib
import fnmatch
import itertools
import os
import socket
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

import grpc
import grpc.aio

from swarmpy.image_build.buildkit import tunnel
from swarmpy.image_build.buildkit.api import control_pb2, gateway_pb2, secrets_pb2, session_pb2, ssh_pb2
from swarmpy.image_build.buildkit.api.control_pb2_grpc import ControlStub
from swarmpy.image_build.buildkit.api.gateway_pb2_grpc import LLBBridgeStub
from swarmpy.image_build.buildkit.api.secrets_pb2_grpc import SecretsServicer, add_SecretsServicer_to_server
from swarmpy.image_build.buildkit.api.session_pb2_grpc import FileSyncServicer, add_FileSyncServicer_to_server
from swarmpy.image_build.buildkit.api.ssh_pb2_grpc import SSHServicer, add_SSHServicer_to_server
from swarmpy.image_build.buildkit.api.upload_pb2_grpc import UploadServicer, add_UploadServicer_to_server
from swarmpy.rpc.dial import unix_channel
from swarmpy.util.aio.cancellation import accept_connection

Packet = session_pb2.Packet
_DIRECTORY: Final = 1 << 31
_LINK: Final = 1 << 27
_SESSION: Final = "the-session"
_NUMBERS: Final = itertools.count(1)


class SessionFiles(FileSyncServicer, SecretsServicer, SSHServicer, UploadServicer):
    """The client's session services: named directories, secrets, an echoing SSH agent, and an archive upload.

    `sent` lists the requested paths. `before_data` is called with each path before its data is sent.
    """

    def __init__(
        self,
        directories: Mapping[str, Path],
        secrets: Mapping[str, bytes] = MappingProxyType({}),
        archive: bytes = b"",
    ) -> None:
        self._directories = directories
        self._secrets = secrets
        self._archive = archive
        self.sent: list[str] = []
        self.before_data: Callable[[Path], object] = lambda _path: None
        self.results: list[tuple[str, bytes]] = []

    async def DiffCopy(self, requests: Any, context: Any) -> AsyncIterator[Packet]:  # noqa: N802  # gRPC's name
        """Send the metadata of every entry, then the data of the requested ones."""
        asked = context.invocation_metadata()
        wanted, ignored = ([v for key, v in asked if key == name] for name in ("followpaths", "exclude-patterns"))
        top = self._directories[next(v for key, v in asked if key == "dir-name")]
        names = {path: str(path.relative_to(top)) for path in sorted(top.rglob("*"))}
        paths = [
            path
            for path, name in names.items()
            if (not wanted or any(_is_on_path(name, pattern) for pattern in wanted)) and not ignored_by(name, ignored)
        ]
        for path in paths:
            yield Packet(stat=describe_file(path, names[path]))
        yield Packet()
        async for packet in requests:
            if packet.kind == Packet.FIN:
                yield Packet(kind=Packet.FIN)
                return
            path = paths[packet.id]
            self.sent.append(names[path])
            self.before_data(path)
            data = path.read_bytes() if path.exists() else b""
            for begin in range(0, len(data), 30_000):
                yield Packet(kind=Packet.DATA, id=packet.id, data=data[begin : begin + 30_000])
            yield Packet(kind=Packet.DATA, id=packet.id)

    async def GetSecret(self, request: secrets_pb2.GetSecretRequest, context: Any) -> Any:  # noqa: N802  # gRPC's name
        if request.id not in self._secrets:
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such secret")
        return secrets_pb2.GetSecretResponse(data=self._secrets[request.id])

    async def CheckAgent(self, request: ssh_pb2.CheckAgentRequest, context: Any) -> Any:  # noqa: N802  # gRPC's name
        if request.id != "default":
            await context.abort(grpc.StatusCode.UNKNOWN, "unset ssh forward key")
        return ssh_pb2.CheckAgentResponse()

    async def ForwardAgent(self, requests: Any, _context: Any) -> AsyncIterator[Any]:  # noqa: N802  # gRPC's name
        async for chunk in requests:
            yield chunk

    async def Pull(self, _requests: Any, context: Any) -> AsyncIterator[Any]:  # noqa: N802  # gRPC's name
        assert dict(context.invocation_metadata())["urlpath"] == "/the-archive"
        yield session_pb2.BytesMessage(data=self._archive)

    async def receive_archive(self, chunks: Any, _context: Any) -> AsyncIterator[Any]:
        """Receive a build result as a chunked archive."""
        self.results.append(("", b"".join([chunk.data async for chunk in chunks])))
        nothing: tuple[Any, ...] = ()
        for chunk in nothing:
            yield chunk

    async def receive_directory(self, packets: Any, _context: Any) -> AsyncIterator[Any]:
        """Receive a build result as a directory."""
        entries = [packet.stat async for packet in _until_end(packets)]
        for number, entry in enumerate(entries):
            data = b""
            if not entry.mode & (_DIRECTORY | _LINK) and not entry.linkname:
                yield Packet(kind=Packet.REQ, id=number)
                while chunk := (await anext(packets)).data:
                    data += chunk
            self.results.append((entry.path.decode(), data or entry.linkname))
        yield Packet(kind=Packet.FIN)
        async for packet in packets:
            assert packet.kind == Packet.FIN


async def _until_end(packets: Any) -> AsyncIterator[Packet]:
    while (packet := await anext(packets)).HasField("stat"):
        yield packet


def ignored_by(path: str, patterns: Sequence[str]) -> bool:
    return any(path == pattern or path.startswith(f"{pattern}/") for pattern in patterns)


def _is_on_path(name: str, pattern: str) -> bool:
    """Return whether `name` matches the pattern, is inside a match, or is a parent of a possible match."""
    return all(map(fnmatch.fnmatchcase, name.split("/"), pattern.split("/")))


def describe_file(path: Path, name: str) -> session_pb2.Stat:
    status = path.lstat()
    kind = _DIRECTORY if path.is_dir() and not path.is_symlink() else _LINK if path.is_symlink() else 0
    return session_pb2.Stat(
        path=os.fsencode(name),
        mode=kind | status.st_mode & 0o777,
        size=status.st_size,
        mod_time=status.st_mtime_ns,
        linkname=os.fsencode(path.readlink()) if path.is_symlink() else b"",
    )


@contextlib.asynccontextmanager
async def _upgrade_connection(
    engine: Path, call: str, headers: Mapping[str, str]
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Yield a connection upgraded from HTTP/1.1 to h2c."""
    reader, writer = await asyncio.open_unix_connection(engine)
    lines = [f"POST {call} HTTP/1.1", "Host: engine", "Connection: Upgrade", "Upgrade: h2c", "Content-Length: 0"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    writer.write("\r\n".join([*lines, "", ""]).encode())
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101 "), head
    try:
        yield reader, writer
    finally:
        writer.close()


async def _pipe_connections(one: Any, other: Any) -> None:
    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
        writer.close()

    try:
        with contextlib.suppress(ConnectionError):
            await asyncio.gather(carry(one[0], other[1]), carry(other[0], one[1]))
    finally:
        one[1].close()
        other[1].close()


@contextlib.asynccontextmanager
async def session_channel(files: SessionFiles, *, directory: bool = False) -> AsyncIterator[Any]:
    """Yield a connection to the client's session server. With `directory`, results arrive as a directory, not a tar."""
    server = grpc.aio.server()
    add_FileSyncServicer_to_server(files, server)
    add_SecretsServicer_to_server(files, server)
    add_SSHServicer_to_server(files, server)
    add_UploadServicer_to_server(files, server)
    message: Any = Packet if directory else session_pb2.BytesMessage
    take = grpc.stream_stream_rpc_method_handler(
        files.receive_directory if directory else files.receive_archive,
        request_deserializer=message.FromString,
        response_serializer=message.SerializeToString,
    )
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("moby.filesync.v1.FileSend", {"DiffCopy": take}),)
    )
    with tempfile.TemporaryDirectory() as place:
        server.add_insecure_port(f"unix:{place}/s")
        await server.start()
        reader, writer = await asyncio.open_unix_connection(f"{place}/s")
        yield reader, writer
        writer.close()  # the relay task may not have started
        await server.stop(0)


@contextlib.asynccontextmanager
async def attach_session(engine: Path, files: SessionFiles, *, directory: bool = False) -> AsyncIterator[None]:
    """Expose the client's session services to an engine through `/session`."""
    async with (
        session_channel(files, directory=directory) as own,
        _upgrade_connection(engine, "/session", {"X-Docker-Expose-Session-Uuid": _SESSION}) as connection,
    ):
        joining = asyncio.create_task(_pipe_connections(connection, own))
        yield
        joining.cancel()
        await asyncio.wait((joining,))


@contextlib.asynccontextmanager
async def attach_shared_session(channel: grpc.aio.Channel, files: SessionFiles, name: str) -> AsyncIterator[None]:
    """Expose directories shared by several builds to an engine, through the `Session` RPC."""
    async with session_channel(files) as own:
        call = ControlStub(channel).Session(metadata=(("x-docker-expose-session-uuid", name),))
        carrying = asyncio.create_task(tunnel.relay(tunnel.GrpcByteStream(call, call.write), *own))
        yield
        carrying.cancel()
        await asyncio.wait((carrying,))
        call.cancel()


@contextlib.asynccontextmanager
async def grpc_channel(engine: Path) -> AsyncIterator[grpc.aio.Channel]:
    """Yield a channel to an engine's `/grpc`."""
    with tempfile.TemporaryDirectory() as place, socket.socket(socket.AF_UNIX) as listening:
        path = Path(place, "s")
        listening.bind(str(path))
        listening.listen(1)
        listening.setblocking(False)
        async with _upgrade_connection(engine, "/grpc", {}) as connection, unix_channel(path) as channel:
            channel.get_state(try_to_connect=True)
            accepted, _ = await accept_connection(listening)  # only one connection is relayed
            own = await asyncio.open_unix_connection(sock=accepted)
            joining = asyncio.create_task(_pipe_connections(connection, own))
            yield channel
            joining.cancel()
            await asyncio.wait((joining,))
            own[1].close()


async def build(
    channel: grpc.aio.Channel,
    attributes: Mapping[str, str],
    name: str = "",
    *,
    exporter: str = "moby",
    inputs: Mapping[str, Any] = MappingProxyType({}),
    listens: bool = True,
) -> tuple[Mapping[str, str], list[control_pb2.StatusResponse], gateway_pb2.Result]:
    """Build like buildx. Return the exporter's response, all status updates, and the frontend's result.

    Raises:
        grpc.aio.AioRpcError: the build failed.
    """
    control, bridge = ControlStub(channel), LLBBridgeStub(channel)
    ref = f"build-{next(_NUMBERS)}"
    asked = control_pb2.SolveRequest(ref=ref, session=_SESSION, exporter=exporter, exporter_attrs={"name": name})
    solving = asyncio.ensure_future(control.Solve(asked))

    async def listen() -> list[control_pb2.StatusResponse]:
        return [status async for status in control.Status(control_pb2.StatusRequest(ref=ref))] if listens else []

    listening = asyncio.create_task(listen())
    metadata = (("buildkit-controlapi-buildid", ref),)
    try:
        request = gateway_pb2.SolveRequest(frontend="dockerfile.v0", frontend_opt=attributes, frontend_inputs=inputs)
        solved = await bridge.Solve(request, metadata=metadata)
        ended = gateway_pb2.ReturnRequest(result=solved.result)
    except grpc.aio.AioRpcError as error:
        ended = gateway_pb2.ReturnRequest(error=gateway_pb2.Status(code=2, message=error.details() or ""))
    await bridge.Return(ended, metadata=metadata)
    statuses = await listening
    return (await solving).exporter_response, statuses, ended.result
