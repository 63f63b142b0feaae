"""BuildKit's `Control` and `LLBBridge` gRPC services.

A client builds either with a single `Control.Solve` or through the gateway, as buildx and Compose do: `Control.Solve`
opens a build and waits, `LLBBridge.Solve` runs it, and `LLBBridge.Return` ends it with a result or an error. Meanwhile
`Control.Status` streams the progress.
"""

# ruff: noqa: N802  # the methods have the names that the proto gives them

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import AsyncIterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Final

import grpc
import grpc.aio

from swarmpy.daemon.node_address import LOOPBACK, primary_address
from swarmpy.docker_json.solve_request import FRONTEND, parse_solve_request
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.image_build.buildkit import tunnel
from swarmpy.image_build.buildkit.api import control_pb2 as pb
from swarmpy.image_build.buildkit.api import gateway_pb2
from swarmpy.image_build.buildkit.api.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarmpy.image_build.buildkit.api.definition_pb2 import Definition, Input, Op, OpMetadata, SourceOp
from swarmpy.image_build.buildkit.api.gateway_pb2_grpc import LLBBridgeServicer, add_LLBBridgeServicer_to_server
from swarmpy.image_build.buildkit.api.session_pb2 import BytesMessage
from swarmpy.image_build.buildkit.build import Builder
from swarmpy.image_build.buildkit.build_registry import Build, BuildRegistry
from swarmpy.image_build.buildkit.session import SessionRegistry
from swarmpy.registry.names import IMAGE_CONTEXT_PREFIX
from swarmpy.registry.platforms import host_platform
from swarmpy.rpc.dial import COMMON
from swarmpy.rpc.server import AuthAndErrorInterceptor, Context, truncate_message

SESSION_HEADER: Final = "X-Docker-Expose-Session-Uuid"
"""The HTTP header, and gRPC metadata key, that carries a session's ID."""
_BUILD_ID_KEY: Final = "buildkit-controlapi-buildid"
_CAPABILITIES: Final = ("solve.base", "return", "returnmap", "proto.refarray", "reference.output")
_HOST_GATEWAY_LABEL: Final = "org.mobyproject.buildkit.worker.moby.host-gateway-ip"
_NO_INPUTS: Final[Mapping[str, str]] = MappingProxyType({})


class BuildKit:
    """The BuildKit state shared by all clients. `server` creates the gRPC server for one control connection."""

    def __init__(self, builder: Builder, sessions: SessionRegistry) -> None:
        self.sessions = sessions
        self.builder = builder
        builds = BuildRegistry()
        self._control = _ControlService(self.builder, builds, sessions)
        self._bridge = _LlbBridgeService(self.builder, builds)

    def server(self) -> grpc.aio.Server:
        server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=COMMON)
        add_ControlServicer_to_server(self._control, server)
        add_LLBBridgeServicer_to_server(self._bridge, server)
        return server


class _ControlService(ControlServicer):
    def __init__(self, builder: Builder, builds: BuildRegistry, sessions: SessionRegistry) -> None:
        self._builder = builder
        self._builds = builds
        self._sessions = sessions

    async def Session(  # type: ignore[override]  # it writes its responses instead of yielding them
        self, messages: AsyncIterator[BytesMessage], context: Context
    ) -> None:
        """Open a session that is tunnelled through this call. Clients use it for directories that builds share."""
        name = _metadata(context, SESSION_HEADER.lower())
        await tunnel.run_client(tunnel.GrpcByteStream(messages, context.write), partial(self._sessions.register, name))

    async def ListWorkers(self, _request: pb.ListWorkersRequest, _context: Context) -> pb.ListWorkersResponse:
        host = host_platform()
        platform = pb.Platform(architecture=host.architecture, os=host.os, variant=host.variant)
        address = primary_address()
        labels = {} if address == LOOPBACK else {_HOST_GATEWAY_LABEL: address}
        return pb.ListWorkersResponse(record=[pb.WorkerRecord(id="buildah", labels=labels, platforms=[platform])])

    async def Info(self, _request: pb.InfoRequest, _context: Context) -> pb.InfoResponse:
        return pb.InfoResponse(buildkit_version=pb.BuildkitVersion(package="swarmpy", version="v0.0.0"))

    async def DiskUsage(self, _request: pb.DiskUsageRequest, _context: Context) -> pb.DiskUsageResponse:
        """Report no disk usage: the build cache belongs to buildah and may be shared with other programs."""
        return pb.DiskUsageResponse()

    async def Prune(self, _request: pb.PruneRequest, _context: Context) -> AsyncIterator[pb.UsageRecord]:
        records: tuple[pb.UsageRecord, ...] = ()
        for record in records:
            yield record

    async def Solve(self, request: pb.SolveRequest, context: Context) -> pb.SolveResponse:
        async with _abort_on_error(context):
            return await self._run_solve(request)

    async def _run_solve(self, request: pb.SolveRequest) -> pb.SolveResponse:
        _check_definition(request.definition)
        build = self._builds.start(request)
        try:
            if request.frontend:
                await _solve(self._builder, build, request.frontend, request.frontend_attrs)
            else:
                returned = await build.returned
                if returned.error.code:  # usually our own error, which the client passes back
                    raise precondition(returned.error.message)
        finally:
            self._builds.end(build)
        return pb.SolveResponse(
            exporter_response=_exporter_response(build.image_id, request.exporter_attrs.get("name", ""))
        )

    async def Status(self, request: pb.StatusRequest, _context: Context) -> AsyncIterator[pb.StatusResponse]:
        build = await self._builds.find(request.ref)
        async with contextlib.aclosing(build.statuses.read()) as read:
            async for status in read:
                yield status


class _LlbBridgeService(LLBBridgeServicer):
    def __init__(self, builder: Builder, builds: BuildRegistry) -> None:
        self._builder = builder
        self._builds = builds

    async def Ping(self, _request: gateway_pb2.PingRequest, _context: Context) -> gateway_pb2.PongResponse:
        known = [gateway_pb2.Capability(id=name, enabled=True) for name in _CAPABILITIES]
        return gateway_pb2.PongResponse(frontend_capabilities=known)

    async def Solve(self, request: gateway_pb2.SolveRequest, context: Context) -> gateway_pb2.SolveResponse:
        async with _abort_on_error(context):
            _check_definition(request.definition)
            build = await self._find_build(context)
            inputs = {name: parse_image_definition(found) for name, found in request.frontend_inputs.items()}
            await _solve(self._builder, build, request.frontend, request.frontend_opt, inputs)
        name = build.request.exporter_attrs.get("name", "").partition(",")[0]
        image = image_definition(name or build.image_id)
        return gateway_pb2.SolveResponse(
            result=gateway_pb2.Result(ref=gateway_pb2.Ref(id=build.image_id, definition=image))
        )

    async def Evaluate(self, _request: gateway_pb2.EvaluateRequest, _context: Context) -> gateway_pb2.EvaluateResponse:
        return gateway_pb2.EvaluateResponse()

    async def Return(self, request: gateway_pb2.ReturnRequest, context: Context) -> gateway_pb2.ReturnResponse:
        build = await self._find_build(context)
        if not build.returned.done():
            build.returned.set_result(request)
        return gateway_pb2.ReturnResponse()

    async def _find_build(self, context: Context) -> Build:
        """Return the build whose ID is in the call's metadata."""
        return await self._builds.find(_metadata(context, _BUILD_ID_KEY))


def image_definition(name: str) -> Definition:
    """Return an LLB definition whose only source is the image `name`."""
    image = Op(source=SourceOp(identifier=f"{IMAGE_CONTEXT_PREFIX}{name}")).SerializeToString()
    digest = f"sha256:{hashlib.sha256(image).hexdigest()}"
    result = Op(inputs=[Input(digest=digest)]).SerializeToString()
    return Definition(steps=[image, result], metadata={digest: OpMetadata()})


def parse_image_definition(definition: Definition) -> str:
    """Return the `docker-image://NAME` in a definition created by `image_definition`.

    Raises:
        SwarmError: NOT_SUPPORTED, it is any other definition.
    """
    steps = [Op.FromString(data) for data in definition.steps]
    identifiers = [step.source.identifier for step in steps if step.HasField("source")]
    if len(steps) != 2 or not identifiers or not identifiers[0].startswith(IMAGE_CONTEXT_PREFIX):
        raise SwarmError(
            Code.NOT_SUPPORTED, "unsupported build input: only Dockerfiles and the images that they name are supported"
        )
    return identifiers[0]


def _metadata(context: Context, name: str) -> str:
    return next((str(value) for key, value in context.invocation_metadata() or () if key == name), "")


@contextlib.asynccontextmanager
async def _abort_on_error(context: Context) -> AsyncIterator[None]:
    """Report errors with gRPC status UNKNOWN. For any other status, clients put its name before the message."""
    try:
        yield
    except SwarmError as error:
        await context.abort(grpc.StatusCode.UNKNOWN, truncate_message(error.message))


async def _solve(
    builder: Builder, build: Build, frontend: str, attributes: Mapping[str, str], inputs: Mapping[str, str] = _NO_INPUTS
) -> None:
    if frontend != FRONTEND:
        raise _unsupported(f"frontend {frontend!r} is not supported: only Dockerfiles can be built")
    request = build.request
    names = request.exporter_attrs.get("name", "")
    options, source = parse_solve_request(attributes, request.session, request.exporter, names, inputs)
    build.image_id = await builder.build(request.ref, options, source, build.statuses.put)


def _exporter_response(image_id: str, names: str) -> dict[str, str]:
    """Return the exporter response for an image. Both digests are set to the image ID."""
    if not image_id:
        return {}
    named = {"image.name": names} if names else {}
    return {"containerimage.digest": image_id, "containerimage.config.digest": image_id, **named}


def _check_definition(definition: bytes) -> None:
    if definition:
        raise _unsupported("LLB definitions are not supported: only Dockerfiles can be built")


def _unsupported(message: str) -> SwarmError:
    return SwarmError(Code.NOT_SUPPORTED, message)
