"""The warning of a plan or a deploy that replaces tasks with a database outside any volume.

It stops no deploy, even with `--strict`: the remedy is itself a deploy, and the node keeps the old task's files.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.errors import Code, SwarmError
from swarmpy.shipping.bind_mounts import abbreviate
from swarmpy.spec_diff.diff import replaces_tasks
from swarmpy.stack.plan import DeployAction, DeployStep

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.unsaved_files import UnsavedDatabase


class UnsavedDatabases:
    """The databases that one deploy leaves behind, as far as the nodes have reported them."""

    def __init__(self, session: Session, client: Client, stack: str) -> None:
        self._session, self._client, self._stack = session, client, stack
        self._replaced: set[str] = set()
        self._before: Sequence[UnsavedDatabase] = ()
        self._lost: list[UnsavedDatabase] = []

    async def look_before(self, steps: Sequence[DeployStep]) -> None:
        """Find the databases of the running tasks that these steps replace."""
        updates = (step for step in steps if step.action is DeployAction.UPDATE)
        self._replaced = {
            step.name for step in updates if step.service and step.spec and replaces_tasks(step.service.spec, step.spec)
        }
        self._before = await self._fetch()
        self._lost = [database for database in self._before if not database.volume]

    async def look_after(self) -> None:
        """Add those that were found only when their task stopped, since a node searches about once a minute."""
        self._lost += (database for database in await self._fetch() if database.volume and database not in self._before)

    def print_warnings(self) -> None:
        for name in sorted({database.service for database in self._lost}):
            paths = abbreviate(sorted({database.path for database in self._lost if database.service == name}))
            self._session.warn(
                f"Warning: {name}: new tasks start without the data in {paths}, a database outside any volume\n"
                "  Keep it in a named volume. The old task's copy is not deleted: `swarmpy alert issues` shows how to "
                "save it.\n"
                f"  If it is not needed, run `swarmpy service acknowledge {shlex.quote(name)}`."
            )

    async def _fetch(self) -> list[UnsavedDatabase]:
        try:
            databases = await self._client.services.unsaved_databases(self._stack) if self._replaced else []
        except SwarmError as error:
            if error.code is not Code.NOT_SUPPORTED:  # the managers run 0.6.0 or older
                self._session.warn_once(f"Note: it is unknown whether a database is outside a volume: {error.message}")
            return []
        return [database for database in databases if database.service in self._replaced]
