"""Ordering of concurrent deploys of one stack. The deploy whose command started last wins."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.model.deploys import DeployResult, StackDeploy, superseded_message

if TYPE_CHECKING:
    from swarmpy.client import Client


class LaterDeploy(NamedTuple):
    """A deploy that began after this command's deploy. `has_won` is set if it took over before ours had ended."""

    deploy: StackDeploy
    has_won: bool

    @property
    def error(self) -> SwarmError:
        return SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(self.deploy))


class DeployOrder:
    """Records one deploy with the managers, so that a later deploy of the stack can supersede it.

    `deploy` is None below feature level 9, where the managers keep no such record.
    """

    def __init__(self, client: Client, deploy: StackDeploy | None) -> None:
        self._client, self._deploy = client, deploy

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Make the block's writes fail once a later deploy has begun.

        When the block ends, record that this deploy will make no more changes. Its rollouts may still be running.
        """
        if self._deploy is None:
            yield
            return
        deploys = self._client.deploys
        async with deploys.ending_on_error(self._deploy):
            with deploys.writing(self._deploy):
                yield
        await deploys.end(self._deploy)

    async def find_later(self) -> LaterDeploy | None:
        """Return the deploy that superseded this one, or else the newest deploy that began after this one, if any."""
        if (own := self._deploy) is None:
            return None
        history = await self._client.deploys.list(own.stack)
        later = [deploy for deploy in history if deploy.number > own.number]
        is_superseded = any(deploy.id == own.id and deploy.result is DeployResult.SUPERSEDED for deploy in history)
        if is_superseded and (winner := next((deploy for deploy in later if deploy.overlaps(own)), None)):
            return LaterDeploy(winner, has_won=True)
        return LaterDeploy(later[0], has_won=False) if later else None
