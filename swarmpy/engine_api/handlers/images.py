"""Image endpoints: list, inspect, pull, push, tag, remove, load and save."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from aiohttp import web
from msgspec.structs import replace

from swarmpy.client.containers import PullStep
from swarmpy.client.images import FileTree, ImageDetail, RemovedImages
from swarmpy.docker_json.filters import matches_labels
from swarmpy.docker_json.image import (
    added_between,
    distribution_document,
    image_document,
    image_summary,
    manifest_summaries,
    parse_oci_platform,
    repository_tags,
    shared_bytes,
    with_legacy_container_fields,
)
from swarmpy.docker_json.layer_stages import PULL_LABELS, PUSH_LABELS, LayerProgressTracker
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import JSON, TAR, ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, replace_error
from swarmpy.engine_api.progress import Document, ProgressQueue, stream_progress
from swarmpy.engine_api.registry_auth import parse_auth_header
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.image import NAMELESS, LocalImage
from swarmpy.model.spec.labels import PRUNE_FILTERS
from swarmpy.registry.names import is_repository, replace_tag, with_tag, without_tag
from swarmpy.registry.reference import matches_pattern
from swarmpy.util.ids import short_id
from swarmpy.util.suppress import suppress_code
from swarmpy.util.units import is_whole_number

AUTH_HEADER: Final = "X-Registry-Auth"
_NO_FILTER_PARAM_API_VERSION: Final = (1, 41)
"""The API version that removed the `filter` query parameter, which takes a single name."""
_DEFAULT_SEARCH_LIMIT: Final = 25
_MAX_SEARCH_LIMIT: Final = 100


async def list_images(call: ApiCall) -> web.Response:
    filters = call.filters(("before", "dangling", "label", "reference", "since", "until"))
    found = added_between(await call.client.images.list(), filters["before"], filters["since"])
    until = min((queries.parse_time(text, call.engine.now()) for text in filters["until"]), default=math.inf)
    dangling = queries.parse_bool_filter("dangling", filters["dangling"])
    legacy_filter = call.query("filter") if call.version < _NO_FILTER_PARAM_API_VERSION else ""
    references = (*filters["reference"], *([legacy_filter] if legacy_filter else []))
    manifests = call.query_bool("manifests")
    _, shared = await shared_sizes(call, found) if call.query_bool("shared-size") else (0, {})
    rows = [
        image_summary(shown, shared.get(shown.id, -1)) | ({"Manifests": manifest_summaries(shown)} if manifests else {})
        for shown in (_with_matching_names(image, references) for image in found)
        if not shown.problem
        and shown.created_at < until
        and matches_labels(shown.labels, filters["label"])
        and (dangling is None or dangling is not bool(shown.tags))
        and (shown.names or not references)
    ]
    return json_response(rows)


def _with_matching_names(image: LocalImage, patterns: Sequence[str]) -> LocalImage:
    """Return the image with only those names that match one of the reference patterns."""
    if not patterns:
        return image
    matching = (name for name in image.names if any(matches_pattern(name, pattern) for pattern in patterns))
    return replace(image, names=tuple(matching))


async def shared_sizes(call: ApiCall, images: Iterable[LocalImage]) -> tuple[int, dict[str, int]]:
    """Return the total size of all layers and, by image ID, the bytes that each image shares with other images.

    Images that were removed after they were listed are skipped.
    """
    details = []
    for image in images:
        with suppress_code(Code.NOT_FOUND):
            details.append(await call.client.images.get(image.id))
    return shared_bytes(details)


async def _get_image(call: ApiCall, name: str) -> ImageDetail:
    """Return an image, for the platform in the query if there is one."""
    with replace_error(Code.NOT_FOUND, 404, f"No such image: {with_tag(name)}"), _platform_not_found():
        return await call.client.images.get(name, platform=parse_oci_platform(call.query("platform")))


@contextmanager
def _platform_not_found() -> Iterator[None]:
    """Report an image that lacks the requested platform as 404, as Docker does."""
    try:
        yield
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        raise ApiError(404, error.message) from error


async def inspect(call: ApiCall) -> web.Response:
    return json_response(with_legacy_container_fields(image_document(await _get_image(call, call.path_param("name")))))


async def history(call: ApiCall) -> web.Response:
    detail = await _get_image(call, call.path_param("name"))
    config = json.loads(detail.config)
    sizes = iter(layer.size_bytes for layer in detail.layers)
    rows: list[dict[str, Any]] = []
    for step in config.get("history") or []:
        size = 0 if step.get("empty_layer") else next(sizes, 0)
        created = queries.parse_time(step.get("created") or "", 0.0)
        rows.append(
            {
                "Id": "<missing>",
                "Created": int(created),
                "CreatedBy": step.get("created_by") or "",
                "Tags": None,
                "Size": size,
                "Comment": step.get("comment") or "",
            }
        )
    rows.reverse()
    if rows:
        rows[0].update(Id=detail.image.id, Tags=list(detail.image.tags) or None)
    return json_response(rows)


async def create(call: ApiCall) -> web.StreamResponse:
    """Pull or import an image. `tag` may be a digest; without a tag, all tags are pulled."""
    name, tag = call.query("fromImage"), call.query("tag")
    if not name:
        return await _import(call)
    reference = replace_tag(name, tag)
    auth = parse_auth_header(call.request.headers.get(AUTH_HEADER, ""))

    async def work(messages: ProgressQueue) -> Iterable[Document]:
        platform, watch, images = call.query("platform"), _progress_callback(messages, PULL_LABELS), call.client.images
        wanted = [reference]
        if is_repository(reference):
            with _translate_pull_errors(reference):
                wanted = [replace_tag(reference, each) for each in await images.tags(reference, auth=auth)]
        is_new = False
        for each in wanted:
            with _translate_pull_errors(each):
                pulled = await images.pull(each, platform=platform, auth=auth, watch=watch)
            is_new = is_new or pulled.is_new
            await messages.put({"status": f"Digest: {pulled.digest}"})
        what = "Downloaded newer image for" if is_new else "Image is up to date for"
        return ({"status": f"Status: {what} {reference}"},)

    return await call.send(stream_progress(work), JSON)


@contextmanager
def _translate_pull_errors(reference: str) -> Iterator[None]:
    """Reword registry errors as Docker does, because programs recognize a missing image by that wording."""
    try:
        yield
    except SwarmError as error:
        what = "repository" if is_repository(reference) else "manifest for"
        prefixes = {
            Code.NOT_FOUND: f"{what} {reference} not found",
            Code.UNAUTHENTICATED: f"pull access denied for {without_tag(reference)}, repository does not exist or may "
            "require 'docker login'",
        }
        if error.code not in prefixes:
            raise
        raise SwarmError(Code.NOT_FOUND, f"{prefixes[error.code]}: {error.message}") from error


async def _import(call: ApiCall) -> web.StreamResponse:
    source, name, tag = call.query("fromSrc"), call.query("repo"), call.query("tag")
    if call.project is not None:
        raise ApiError(403, "importing images is not allowed on this socket: its profile is project")
    if source != "-":
        raise ApiError(
            400,
            f"importing from {source or 'an empty source'} is not supported: send the archive in the request, as "
            "`docker import -` does",
        )
    changes = tuple(line for text in call.request.query.getall("changes", []) for line in text.splitlines() if line)
    tree = FileTree(changes, call.query("message"), call.query("platform"))

    async def work(_: ProgressQueue) -> Iterable[Document]:
        chunks = call.request.content.iter_chunked(1 << 20)
        [imported] = await call.client.images.load(
            chunks, name=replace_tag(name, tag) if name else "", source="the archive", tree=tree
        )
        return ({"status": (await call.client.images.get(imported)).image.id},)

    return await call.send(stream_progress(work), JSON)


async def search(call: ApiCall) -> web.Response:
    term, limit = call.query("term"), call.query_int("limit") or _DEFAULT_SEARCH_LIMIT
    filters = call.filters(("is-automated", "is-official", "stars"))
    if not term:
        raise ApiError(400, "a search term is required")
    if not 1 <= limit <= _MAX_SEARCH_LIMIT:
        raise ApiError(400, f"limit {limit} is outside the range of [1, {_MAX_SEARCH_LIMIT}]")
    stars = max((int(text) for text in filters["stars"] if is_whole_number(text)), default=0)
    return json_response(
        [
            {
                "star_count": result.stars,
                "is_official": result.official,
                "name": result.name,
                "is_automated": result.automated,
                "description": result.description,
            }
            for result in await call.client.images.search(term, limit)
            if result.stars >= stars
            and all(queries.parse_bool(text) is result.official for text in filters["is-official"])
            and all(queries.parse_bool(text) is result.automated for text in filters["is-automated"])
        ]
    )


async def distribution(call: ApiCall) -> web.Response:
    """Inspect an image in its registry. The CLI uses this to pin a service's digest and platforms."""
    auth = parse_auth_header(call.request.headers.get(AUTH_HEADER, ""))
    found = await call.client.images.registered(call.path_param("name"), auth=auth, platforms=True)
    return json_response(distribution_document(found))


async def push(call: ApiCall) -> web.StreamResponse:
    """Push an image. Without a tag, as for `docker push --all-tags`, push all local tags of the repository."""
    reference = replace_tag(call.path_param("name"), call.query("tag"))
    auth = parse_auth_header(call.request.headers.get(AUTH_HEADER, ""))
    names = repository_tags(await call.client.images.list(), reference) if is_repository(reference) else [reference]
    for name in names if call.query("platform") else ():
        await _get_image(call, name)

    async def work(messages: ProgressQueue) -> Iterable[Document]:
        pushed: list[Document] = []
        sizes: dict[str, int] = {}
        show = _progress_callback(messages, PUSH_LABELS)

        def watch(step: PullStep) -> None:
            sizes[step.digest] = step.total_bytes
            if step.stage != "done":  # "done" is the manifest, not a layer
                show(step)

        for name in names:
            with replace_error(Code.NOT_FOUND, 404, f"An image does not exist locally with the tag: {name}"):
                try:
                    digest = await call.client.images.push(name, auth=auth, watch=watch)
                except SwarmError as error:
                    if error.code is not Code.UNAUTHENTICATED:
                        raise
                    # Send a message first, so that the error goes into the progress stream and is not an HTTP error.
                    # Clients search the stream for the error's wording.
                    await messages.put({"status": f"The push refers to repository [{without_tag(name)}]"})
                    reason = "unauthorized: authentication required" if auth else "no basic auth credentials"
                    raise SwarmError(error.code, f"{error.message}: {reason}") from error
            tag, size = name.rpartition(":")[2], sizes.get(digest, 0)
            pushed.append({"status": f"{tag}: digest: {digest} size: {size}"})
            pushed.append({"progressDetail": {}, "aux": {"Tag": tag, "Digest": digest, "Size": size}})
        return pushed

    return await call.send(stream_progress(work), JSON)


def _progress_callback(messages: ProgressQueue, labels: Mapping[str, str]) -> Callable[[PullStep], None]:
    """Return a callback that queues layer progress messages, dropping the oldest if the client reads slowly."""
    stages = LayerProgressTracker(labels)

    def watch(step: PullStep) -> None:
        stage = stages.stage_for(step)
        if not stage:
            return  # a failure before the first layer should be an HTTP error, so send nothing yet
        if messages.full():
            messages.get_nowait()
        detail = {"current": step.done_bytes, "total": step.total_bytes} if step.total_bytes else {}
        layer = short_id(step.digest.rpartition(":")[2])
        messages.put_nowait({"status": labels[stage], "id": layer, "progressDetail": detail})

    return watch


async def tag(call: ApiCall) -> web.Response:
    name, word = call.query("repo"), call.query("tag")
    with replace_error(Code.NOT_FOUND, 404, f"No such image: {with_tag(call.path_param('name'))}"):
        await call.client.images.tag(call.path_param("name"), replace_tag(name, word))
    return empty_response(201)


async def remove(call: ApiCall) -> web.Response:
    name = call.path_param("name")
    if call.query("platforms"):
        raise ApiError(501, "a single platform of an image cannot be removed: remove the image without --platform")
    try:
        with replace_error(Code.NOT_FOUND, 404, f"No such image: {with_tag(name)}"):
            removed = await call.client.images.remove(name, force=call.query_bool("force"))
    except SwarmError as error:
        if error.code is Code.FAILED_PRECONDITION:
            raise ApiError(409, f"conflict: unable to remove repository reference {name!r}: {error.message}") from error
        raise
    return json_response(_deletion_rows(removed))


async def prune(call: ApiCall) -> web.Response:
    filters = call.filters((*PRUNE_FILTERS, "dangling"))
    prune_filters = call.prune_filters(filters)
    every = queries.parse_bool_filter("dangling", filters["dangling"]) is False
    removed = await call.client.images.prune(
        every=every, before=prune_filters.before, labels=prune_filters.labels, kept=prune_filters.kept
    )
    return json_response({"ImagesDeleted": _deletion_rows(removed), "SpaceReclaimed": removed.reclaimed_bytes})


def _deletion_rows(removed: RemovedImages) -> list[dict[str, str]]:
    names = [name for name in removed.untagged if not name.startswith(f"{NAMELESS}@")]
    return [{"Untagged": name} for name in names] + [{"Deleted": image_id} for image_id in removed.deleted]


async def load(call: ApiCall) -> web.StreamResponse:
    platform = parse_oci_platform(call.query("platform"))

    async def work(_: ProgressQueue) -> Iterable[Document]:
        chunks = call.request.content.iter_chunked(1 << 20)
        names = await call.client.images.load(chunks, source="the archive")
        for name in names if platform else ():
            await call.client.images.get(name, platform=platform)  # fails if the archive lacks the platform
        return [{"stream": f"Loaded image{await _loaded_suffix(call, name)}\n"} for name in names]

    return await call.send(stream_progress(work), JSON)


async def _loaded_suffix(call: ApiCall, name: str) -> str:
    """Return the end of Docker's "Loaded image" line: the image's name, or its ID if it has none."""
    if not name.startswith(f"{NAMELESS}@"):
        return f": {name}"
    return f" ID: {(await call.client.images.get(name)).image.id}"


async def save(call: ApiCall) -> web.StreamResponse:
    names = [name for text in call.request.query.getall("names", []) for name in text.split(",")]
    return await _save_images(call, names)


async def save_one(call: ApiCall) -> web.StreamResponse:
    return await _save_images(call, [call.path_param("name")])


async def _save_images(call: ApiCall, names: Sequence[str]) -> web.StreamResponse:
    with replace_error(Code.NOT_FOUND, 404, f"No such image: {', '.join(map(with_tag, names))}"), _platform_not_found():
        return await call.send(call.client.images.save(names, platform=parse_oci_platform(call.query("platform"))), TAR)
