"""The classic (non-BuildKit) `docker build` endpoint."""

from __future__ import annotations

import codecs
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from swarmpy.docker_json.build_request import BuildOptions, parse_build_query
from swarmpy.engine_api.call import JSON, ApiCall, json_response
from swarmpy.engine_api.handlers import buildkit
from swarmpy.engine_api.progress import Document, ProgressQueue, stream_progress
from swarmpy.engine_api.registry_auth import parse_config_header
from swarmpy.errors import invalid
from swarmpy.image_build import builder
from swarmpy.image_build.buildah import Buildah
from swarmpy.image_build.context import receive_context
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.registry.docker_config import same_server
from swarmpy.registry.reference import parse_reference
from swarmpy.util.ids import short_id

AUTHS_HEADER: Final = "X-Registry-Config"
_BUILDKIT: Final = "2"


async def build(call: ApiCall) -> web.StreamResponse:
    """Build an image from the context in the request body, or delegate to the BuildKit handler if requested."""
    if call.query("version") == _BUILDKIT:
        return await buildkit.build(call)
    query = call.request.query
    options = parse_build_query(lambda key: query.getall(key, []), call.query_bool)
    auths = _credentials_provider(call.request.headers.get(AUTHS_HEADER, ""))

    async def work(messages: ProgressQueue) -> Iterable[Document]:
        decoder = codecs.getincrementaldecoder("utf-8")("replace")

        async def on_output(chunk: bytes) -> None:
            if not options.quiet:
                await messages.put({"stream": decoder.decode(chunk)})

        buildah = Buildah(os.environ, on_output)
        async with builder.context_directory(call.engine.build_temp_dir) as directory:
            context = directory / "context"
            await receive_context(call.request.content.iter_chunked(1 << 20), context)
            image_id = await builder.build(call.client, buildah, _build_spec(options, context), auths, directory)
        return _final_messages(options, image_id)

    return await call.send(stream_progress(work), JSON)


async def prune(_call: ApiCall) -> web.Response:
    """Report that nothing was pruned: the build cache belongs to buildah and may be shared with other programs."""
    return json_response({"CachesDeleted": [], "SpaceReclaimed": 0})


def _build_spec(options: BuildOptions, context: Path) -> builder.BuildSpec:
    file = context / options.dockerfile if options.dockerfile else None
    if file is not None and not file.resolve().is_relative_to(context.resolve()):
        raise invalid(f"dockerfile: {options.dockerfile!r} is outside the build context")
    return builder.BuildSpec(
        context=context,
        names=[parse_reference(name) for name in options.names],
        file="" if file is None else str(file),
        arguments=options.arguments,
        platform=options.platform,
        refresh=options.refresh,
        options=options.options,
    )


def _final_messages(options: BuildOptions, image_id: str) -> Sequence[Document]:
    """Return the final progress messages of a build, from which clients read the image ID."""
    if options.quiet:
        return ({"stream": f"{image_id}\n"},)
    names = (parse_reference(name).familiar() for name in options.names)
    return (
        {"aux": {"ID": image_id}},
        {"stream": f"Successfully built {short_id(image_id)}\n"},
        *({"stream": f"Successfully tagged {name}\n"} for name in names),
    )


def _credentials_provider(header: str) -> builder.CredentialsProvider:
    """Return a callback that looks up an image's registry credentials in the `X-Registry-Config` header."""
    known = parse_config_header(header)

    async def credentials(image: str) -> RegistryAuth | None:
        domain = parse_reference(image).domain
        found = next((auth for address, auth in known.items() if same_server(address, domain)), None)
        return None if found is None else msgspec.structs.replace(found, registry=domain)

    return credentials
