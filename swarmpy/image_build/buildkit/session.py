"""BuildKit client sessions, which provide files, secrets, registry credentials and SSH agents to builds."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Final

import grpc
import grpc.aio

from swarmpy.errors import invalid, precondition
from swarmpy.image_build.buildkit import export, file_sync, tunnel
from swarmpy.image_build.buildkit.api import secrets_pb2, session_pb2, ssh_pb2
from swarmpy.image_build.buildkit.api.secrets_pb2_grpc import SecretsStub
from swarmpy.image_build.buildkit.api.session_pb2_grpc import AuthStub
from swarmpy.image_build.buildkit.api.ssh_pb2_grpc import SSHStub
from swarmpy.image_build.buildkit.api.upload_pb2_grpc import UploadStub
from swarmpy.image_build.buildkit.waitable_names import WaitableNameTable
from swarmpy.image_build.context import receive_context
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.registry.docker_config import server_key
from swarmpy.registry.reference import parse_reference

REQUEST_TIMEOUT_S: Final = 60.0
"""The timeout for one secret or credential request; long, because the client may prompt its user."""
_NOT_SERVED: Final = (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.NOT_FOUND)


class Session:
    """One client's session: a gRPC channel to the services that the client provides."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    async def fetch_directory(
        self, name: str, target: Path, *, only: Sequence[str] = (), exclude: Sequence[str] = ()
    ) -> None:
        """Fetch a client directory into the new directory `target`; see `file_sync.receive`."""
        with _translate_rpc_errors(f"failed to fetch directory {name!r} from the client"):
            await file_sync.receive(self._channel, name, target, only=only, exclude=exclude)

    async def fetch_upload(self, name: str, target: Path) -> None:
        """Fetch the archive that the client reads from its stdin, and extract it into the new directory `target`."""
        call = UploadStub(self._channel).Pull(metadata=(("urlpath", f"/{name}"),))
        with _translate_rpc_errors("failed to fetch the build context archive from the client"):
            await receive_context(tunnel.GrpcByteStream(call, call.write).input(), target)

    async def send_result(self, result: Path) -> None:
        """Send a build result, an archive or a directory, to the client."""
        with _translate_rpc_errors("failed to send the build result to the client"):
            await export.send_result(self._channel, result)

    @contextlib.asynccontextmanager
    async def forward_agent(self, name: str, path: Path) -> AsyncIterator[bool]:
        """Forward a client's SSH agent to a UNIX socket during the block; yield whether the client has that agent."""
        stub = SSHStub(self._channel)
        try:
            await stub.CheckAgent(ssh_pb2.CheckAgentRequest(id=name), timeout=REQUEST_TIMEOUT_S)
        except grpc.aio.AioRpcError:  # no such agent; a step that needs it reports the error
            yield False
            return

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            call = stub.ForwardAgent(metadata=(("buildkit.ssh.id", name),))
            try:
                await tunnel.relay(tunnel.GrpcByteStream(call, call.write), reader, writer)
            finally:
                call.cancel()

        async with await asyncio.start_unix_server(forward, path):
            yield True

    async def fetch_secret(self, name: str) -> bytes | None:
        """Fetch a build secret from the client; return None if it has none with this name."""
        try:
            request = secrets_pb2.GetSecretRequest(id=name)
            return (await SecretsStub(self._channel).GetSecret(request, timeout=REQUEST_TIMEOUT_S)).data
        except grpc.aio.AioRpcError as error:
            if error.code() in _NOT_SERVED:
                return None
            raise invalid(f"failed to fetch secret {name!r} from the client: {error.details()}") from error

    async def fetch_credentials(self, image: str) -> RegistryAuth | None:
        """Fetch the client's credentials for an image's registry; return None if it has none."""
        domain = parse_reference(image).domain
        try:
            request = session_pb2.CredentialsRequest(host=server_key(domain))
            response = await AuthStub(self._channel).Credentials(request, timeout=REQUEST_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if error.code() in _NOT_SERVED:
                return None
            raise invalid(f"failed to fetch credentials for {domain} from the client: {error.details()}") from error
        if not response.secret:
            return None
        if response.username:
            return RegistryAuth(registry=domain, username=response.username, password=response.secret)
        return RegistryAuth(registry=domain, identity_token=response.secret)


@contextlib.contextmanager
def _translate_rpc_errors(what: str) -> Iterator[None]:
    """Convert a gRPC error from the client to INVALID_ARGUMENT, prefixed with `what`."""
    try:
        yield
    except grpc.aio.AioRpcError as error:
        raise invalid(f"{what}: {error.details()}") from error


class SessionRegistry:
    """The open client sessions by ID."""

    def __init__(self) -> None:
        self._sessions: WaitableNameTable[Session] = WaitableNameTable()

    @contextlib.contextmanager
    def register(self, name: str, channel: grpc.aio.Channel) -> Iterator[None]:
        """Register a session for the duration of the block."""
        session = Session(channel)
        self._sessions.put(name, session)
        try:
            yield
        finally:
            self._sessions.remove(name, session)

    async def find(self, name: str) -> Session:
        """Return a session, waiting briefly for it to be opened.

        Raises:
            SwarmError: FAILED_PRECONDITION, it is not opened in time.
        """
        name = name.rpartition(":")[2]  # the ID may have a `prefix:`
        session = await self._sessions.find(name)
        if session is None:
            raise precondition(f"no active client session {name!r} to fetch the build files from")
        return session
