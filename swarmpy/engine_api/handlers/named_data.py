"""Config and secret endpoints. The handlers are shared and parameterized by object type."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.docker.named_data import asked_data, config_document, data_of, secret_document
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import Call, answer, done
from swarmpy.engine_api.errors import ApiError, saying
from swarmpy.errors import Code, SwarmError
from swarmpy.model.config import Config, ConfigSpec
from swarmpy.model.secret import Secret, SecretSpec

AT_ONCE: Final = 16
Handler = Callable[[Call], Awaitable[web.StreamResponse]]


@dataclass(frozen=True)
class Kind:
    """The differences between configs and secrets. `calls` selects the client's API for the type."""

    word: str
    calls: Callable[[Client], Any]
    spec: type[ConfigSpec | SecretSpec]
    document: Callable[[Any], dict[str, Any]]


CONFIG: Final = Kind("config", lambda client: client.configs, ConfigSpec, config_document)
SECRET: Final = Kind("secret", lambda client: client.secrets, SecretSpec, secret_document)


async def _found(call: Call, kind: Kind) -> Config | Secret:
    ref = call.part("id")
    with saying(Code.NOT_FOUND, 404, f"{kind.word} {ref} not found"):
        found: Config | Secret = await kind.calls(call.client).get(ref)
    return found


def listed(kind: Kind) -> Handler:
    async def handle(call: Call) -> web.Response:
        filters = call.filters(("id", "label", "name", "names"))
        found = [
            one
            for one in await kind.calls(call.client).list()
            if queries.begins(one.id, filters["id"])
            and queries.begins(one.name, filters["name"])
            and (not filters["names"] or one.name in filters["names"])
            and queries.has_labels(one.spec.labels, filters["label"])
        ]
        return answer([kind.document(one) for one in (await _whole(call, found) if kind is CONFIG else found)])

    return handle


async def _whole(call: Call, configs: Iterable[Config]) -> list[Config]:
    """Fetch the configs with their data, which lists omit, skipping any that were removed meanwhile.

    They are fetched individually, a few at a time, because all the data might not fit into one response.
    """
    places = asyncio.Semaphore(AT_ONCE)

    async def get(one: Config) -> Config | SwarmError:
        async with places:
            try:
                return await call.client.configs.get(one.id)
            except SwarmError as error:
                return error

    found = await asyncio.gather(*map(get, configs))
    for failure in found:
        if isinstance(failure, SwarmError) and failure.code is not Code.NOT_FOUND:
            raise failure
    return [one for one in found if isinstance(one, Config)]


def inspect(kind: Kind) -> Handler:
    async def handle(call: Call) -> web.Response:
        return answer(kind.document(await _found(call, kind)))

    return handle


def create(kind: Kind) -> Handler:
    async def handle(call: Call) -> web.Response:
        spec = asked_data(kind.spec, await call.body())
        with saying(Code.ALREADY_EXISTS, 409, f"{kind.word} {spec.name} already exists"):
            made = await kind.calls(call.client).create(spec)
        return answer({"ID": made.id}, 201)

    return handle


def update(kind: Kind) -> Handler:
    """Return the handler that updates labels. Stack deploys also send the data, which must be
    unchanged, as in Docker.
    """

    async def handle(call: Call) -> web.Response:
        one, body, version = await _found(call, kind), await call.body(), call.version_of(kind.word)
        if body.text("Name", one.name) != one.name:
            raise ApiError(400, "rpc error: code = InvalidArgument desc = only updates to Labels are allowed")
        spec = kind.spec(name=one.name, labels=body.pairs("Labels"), data=data_of(body))
        await kind.calls(call.client).update(one.id, spec, version=version, labels_only=True)
        return done(200)

    return handle


def remove(kind: Kind) -> Handler:
    async def handle(call: Call) -> web.Response:
        await kind.calls(call.client).remove((await _found(call, kind)).id)
        return done()

    return handle
