"""A deploy's place among the other deploys of its stack. The one whose command started last wins."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.model.deploys import DeployResult, DeployTicket, StackDeploy, superseded_message
from swarmpy.shipping.git import AUTHOR, SUBJECT, read_commit_field

if TYPE_CHECKING:
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client


class LaterDeploy(NamedTuple):
    """The latest deploy that has begun after this one. It `has_won` if it took over before this one had ended."""

    deploy: StackDeploy
    has_won: bool

    @property
    def error(self) -> SwarmError:
        return SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(self.deploy))


class DeployOrder:
    """Has the managers order and record one deploy. While a manager runs an older release, it does nothing."""

    def __init__(self, client: Client, ticket: DeployTicket | None) -> None:
        self._client, self._ticket = client, ticket
        self._deploy: StackDeploy | None = None

    async def begin(self, request: DeployRequest, *, is_staged: bool) -> StackDeploy | None:
        """Record the deploy before its first change.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if a deploy that started later has begun.
        """
        if self._ticket is None:
            return None
        images, subject, author = request.images, "", ""
        if images.source is not None:
            where = (images.directory, images.source.commit, images.session.environ)
            subject, author = await read_commit_field(*where, SUBJECT), await read_commit_field(*where, AUTHOR)
        self._deploy = await self._client.deploys.begin(
            request.name,
            self._ticket,
            [one.spec.name for one in request.desired.services],
            data=[one.name for one in request.data if one.spec is not None],
            is_partial=bool(request.whole),
            source=images.source,
            subject=subject,
            author=author,
            is_staged=is_staged,
        )
        return self._deploy

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Make the block's writes fail once a later deploy has begun, and record when the last one has ended."""
        if self._deploy is None:
            yield
            return
        deploys = self._client.deploys
        async with deploys.ending_on_error(self._deploy):
            with deploys.writing(self._deploy):
                yield
        if self._deploy.run is None:
            await deploys.end(self._deploy)

    async def find_later(self) -> LaterDeploy | None:
        """Return the deploy that has superseded this one, or else the latest that has begun since."""
        if (own := self._deploy) is None:
            return None
        history = await self._client.deploys.list(own.stack)
        later = [one for one in history if one.number > own.number]
        is_superseded = any(one.id == own.id and one.result is DeployResult.SUPERSEDED for one in history)
        if is_superseded and (winner := next((one for one in later if one.overlaps(own)), None)):
            return LaterDeploy(winner, has_won=True)
        return LaterDeploy(later[0], has_won=False) if later else None
