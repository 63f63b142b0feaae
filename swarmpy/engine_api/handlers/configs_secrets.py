"""Config and secret endpoints. The handlers are shared and parameterized by object type."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.docker_json.configs_secrets import config_document, decode_data, parse_data_spec, secret_document
from swarmpy.docker_json.filters import matches_labels
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, replace_error
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.secret import Secret, SecretSpec

MAX_CONCURRENT_FETCHES: Final = 16
Handler = Callable[[ApiCall], Awaitable[web.StreamResponse]]


@dataclass(frozen=True)
class ConfigOrSecretType:
    """The differences between configs and secrets. `calls` selects the client's API for the type."""

    word: str
    calls: Callable[[Client], Any]
    spec: type[ConfigSpec | SecretSpec]
    document: Callable[[Any], dict[str, Any]]


CONFIG: Final = ConfigOrSecretType("config", lambda client: client.configs, ConfigSpec, config_document)
SECRET: Final = ConfigOrSecretType("secret", lambda client: client.secrets, SecretSpec, secret_document)


async def _get_object(call: ApiCall, kind: ConfigOrSecretType) -> Config | Secret:
    ref = call.path_param("id")
    with replace_error(Code.NOT_FOUND, 404, f"{kind.word} {ref} not found"):
        found: Config | Secret = await kind.calls(call.client).get(ref)
    return found


def list_objects(kind: ConfigOrSecretType) -> Handler:
    async def handle(call: ApiCall) -> web.Response:
        filters = call.filters(("id", "label", "name", "names"))
        found = [
            item
            for item in await kind.calls(call.client).list()
            if queries.matches_prefix(item.id, filters["id"])
            and queries.matches_prefix(item.name, filters["name"])
            and (not filters["names"] or item.name in filters["names"])
            and matches_labels(item.spec.labels, filters["label"])
        ]
        return json_response(
            [kind.document(item) for item in (await _fetch_with_data(call, found) if kind is CONFIG else found)]
        )

    return handle


async def _fetch_with_data(call: ApiCall, configs: Iterable[Config]) -> list[Config]:
    """Fetch the configs with their data, which lists omit, skipping any that were removed meanwhile.

    They are fetched individually, a few at a time, because all the data might not fit into one response.
    """
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_FETCHES)

    async def get(config: Config) -> Config | SwarmError:
        async with semaphore:
            try:
                return await call.client.configs.get(config.id)
            except SwarmError as error:
                return error

    found = await asyncio.gather(*map(get, configs))
    for failure in found:
        if isinstance(failure, SwarmError) and failure.code is not Code.NOT_FOUND:
            raise failure
    return [config for config in found if isinstance(config, Config)]


def inspect(kind: ConfigOrSecretType) -> Handler:
    async def handle(call: ApiCall) -> web.Response:
        return json_response(kind.document(await _get_object(call, kind)))

    return handle


def create(kind: ConfigOrSecretType) -> Handler:
    async def handle(call: ApiCall) -> web.Response:
        spec = parse_data_spec(kind.spec, await call.body())
        with replace_error(Code.ALREADY_EXISTS, 409, f"{kind.word} {spec.name} already exists"):
            created = await kind.calls(call.client).create(spec)
        return json_response({"ID": created.id}, 201)

    return handle


def update(kind: ConfigOrSecretType) -> Handler:
    """Return the handler that updates the labels of a config or secret.

    `docker stack deploy` also sends the data. As in Docker, the data must be unchanged.
    """

    async def handle(call: ApiCall) -> web.Response:
        item, body, version = await _get_object(call, kind), await call.body(), call.object_version(kind.word)
        if body.get_str("Name", item.name) != item.name:
            raise ApiError(400, "rpc error: code = InvalidArgument desc = only updates to Labels are allowed")
        spec = kind.spec(name=item.name, labels=body.get_string_map("Labels"), data=decode_data(body))
        await kind.calls(call.client).update(item.id, spec, version=version, labels_only=True)
        return empty_response(200)

    return handle


def remove(kind: ConfigOrSecretType) -> Handler:
    async def handle(call: ApiCall) -> web.Response:
        await kind.calls(call.client).remove((await _get_object(call, kind)).id)
        return empty_response()

    return handle
