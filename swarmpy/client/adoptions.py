"""The client calls for `stack deploy --adopt` and for the checks before a first deploy. They are not a stable API."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarmpy.api.v1 import adoptions_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.deploys import adoption as model

if TYPE_CHECKING:
    from swarmpy.api.v1.adoptions_pb2_grpc import AdoptionsAsyncStub, NodeAdoptionsAsyncStub  # only in the type stubs

_NODE_SURVEY_TIMEOUT_S: Final = 40.0
_TIMEOUT_S: Final = 120.0
_SLOW_TIMEOUT_S: Final = 3600.0
"""The timeout of calls that pull images, search files or start containers."""
_PULL_RETRY_S: Final = 5.0
"""How long a failing pull is retried.

This is short because a rate limit or an outage may last for hours, and Docker usually has a copy of the image.
"""


def pack(value: object) -> pb.AdoptionMessage:
    return pb.AdoptionMessage(data=msgspec.msgpack.encode(value))


def unpack(message: pb.AdoptionMessage, kind: Any) -> Any:
    return msgspec.msgpack.decode(message.data, type=kind)


class Adoptions:
    """The calls to the managers for taking over a Compose project. `adoptions.proto` describes them."""

    def __init__(self, stub: AdoptionsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def get(self, stack: str) -> model.Adoption | None:
        response = await self._call(self._stub.GetAdoption, pb.GetAdoptionRequest(stack=stack))
        adoption: model.Adoption | None = unpack(response, model.Adoption | None)
        return adoption

    async def store(self, adoption: model.Adoption) -> model.Adoption:
        """Store the record of a Compose project's takeover.

        Raises OUT_OF_SEQUENCE if the stored record has changed since it was read.
        """
        request = pb.SetAdoptionRequest(request_id=self._call.request_id(), adoption=pack(adoption).data)
        stored: model.Adoption = unpack(await self._call(self._stub.SetAdoption, request, _TIMEOUT_S), model.Adoption)
        return stored

    async def remove(self, adoption: model.Adoption) -> None:
        request = pb.SetAdoptionRequest(request_id=self._call.request_id(), adoption=pack(adoption).data, remove=True)
        await self._call(self._stub.SetAdoption, request)

    async def survey(self, query: model.SurveyQuery) -> model.Survey:
        response = await self._call(self._stub.SurveyNodes, pack(query), _TIMEOUT_S)
        survey: model.Survey = unpack(response, model.Survey)
        return survey


class NodeAdoptions:
    """The calls to one node for taking over a Compose project."""

    def __init__(self, stub: NodeAdoptionsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def survey(self, query: model.SurveyQuery) -> model.NodeSurvey:
        response = await self._call(self._stub.SurveyNode, pack(query), _NODE_SURVEY_TIMEOUT_S)
        survey: model.NodeSurvey = unpack(response, model.NodeSurvey)
        return survey

    async def inspect(self, query: model.ProjectQuery) -> model.ComposeProject:
        response = await self._call(self._stub.InspectProject, pack(query), _SLOW_TIMEOUT_S)
        project: model.ComposeProject = unpack(response, model.ComposeProject)
        return project

    async def pull_image(self, pull: model.ImagePull) -> None:
        await self._call(self._stub.PullImage, pack(pull), _SLOW_TIMEOUT_S, retry_s=_PULL_RETRY_S)

    def save_image(self, image_id: str) -> AsyncGenerator[bytes]:
        return self._call.stream(lambda: self._stub.SaveImage(pack(image_id)), lambda message: message.data)

    def take_over(self, takeover: model.Takeover) -> AsyncGenerator[model.TakeoverProgress]:
        return self._call.stream(
            lambda: self._stub.TakeOver(pack(takeover)),
            lambda message: unpack(message, model.TakeoverProgress),
            _TIMEOUT_S,
        )

    async def hand_back(self, adoption: model.Adoption, timeout_s: float = _SLOW_TIMEOUT_S) -> list[str]:
        kept: list[str] = unpack(await self._call(self._stub.HandBack, pack(adoption), timeout_s), list[str])
        return kept
