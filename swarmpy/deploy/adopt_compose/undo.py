"""The undo of a failed adoption, which starts the Compose project again unless that would lose writes."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.client import ObjectKind, TaskFilter
from swarmpy.client.waiting import tasks_gone
from swarmpy.compose.plan import STOP_MARGIN_S
from swarmpy.deploy.adopt_compose.accepted_work import may_have_served
from swarmpy.deploy.adopt_compose.start import FirstStep
from swarmpy.deploy.data import list_stack_data
from swarmpy.deploy.networks import list_stack_networks
from swarmpy.deploy.remove import remove_objects
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.deploys import adoption as model
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.workload.task import Task
from swarmpy.util.aio.cancellation import race

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.workload.service import Service


class AdoptionUndo:
    """Undoes one adoption. Run `watch_tasks` beside the deploy. `repeat` is the command that resumes the adoption."""

    def __init__(self, listener: MessageListener, client: Client, node_name: str, repeat: str) -> None:
        self._listener, self._client, self._node_name, self._repeat = listener, client, node_name, repeat
        self._seen: defaultdict[str, list[Task]] | None = defaultdict(list)  # by service id; None if any were missed

    async def watch_tasks(self) -> None:
        """Record the tasks that become ready, until cancelled.

        This must be recorded as it happens, because a stopped task does not show whether it was ever ready.
        """
        assert self._seen is not None
        with contextlib.suppress(SwarmError):  # if the watch fails, assume below that any task may have served
            async with contextlib.aclosing(self._client.watch(kinds=(ObjectKind.TASK,))) as stream:
                async for changes in stream:
                    for task in (change.object for change in changes.changes):
                        if isinstance(task, Task) and task.is_endpoint and not task.serves_no_port:
                            self._seen[task.service_id] = [task]
        self._seen = None
        await asyncio.Event().wait()

    async def run(self, record: model.Adoption, start: FirstStep, *, may_be_copied: bool) -> str:
        """Stop the new tasks, start the old project if that loses nothing, and return a message for the user.

        Args:
            start: the step at which the failed command started.
            may_be_copied: the failed command has tried to record that the data was copied.
        """
        client, node = self._client, self._node_name
        stored = await client.adoptions.get(record.id)
        if stored is not None and stored.version != record.version:
            if stored.copied_at or await list_stack_services(client, record.id):
                return f"The adoption has changed meanwhile, so nothing was undone. To finish it, run: {self._repeat}"
            # The managers have abandoned this adoption, but this command may have stopped the Compose project again
            # since then.
            record = await client.adoptions.store(stored)
        elif may_be_copied or start is FirstStep.DEPLOY:
            latest = max(await client.deploys.list(record.id), key=lambda deploy: deploy.number, default=None)
            if latest is not None and (latest.is_active or latest.result is DeployResult.SUCCEEDED):
                return f"The Compose project stays stopped. To finish the adoption, run: {self._repeat}"
            served = await self._remove_services(record.id)
            if record.volumes and (served or start is FirstStep.DEPLOY):
                return (
                    f"The new tasks have been stopped. {served[0] if served else 'They'} may have accepted work, so "
                    "both copies of the data are kept, and NEITHER SITE IS RUNNING.\n"
                    f"To continue with the new data, fix the cause, and run: {self._repeat}\n"
                    f"To return to the data from before the adoption, run on {node}: {record.start_command}"
                )
            record = await client.adoptions.store(replace(record, copied_at=0.0))
        return await self._hand_back(record)

    async def _hand_back(self, record: model.Adoption) -> str:
        """Start the old project, remove what the attempt has created, and return a message for the user."""
        client, node = self._client, self._node_name
        names = await client.on_node(record.node_id).adoptions.hand_back(record)
        lines = [f"The Compose project {record.project} runs as before, on its own data."]
        if not any(container.was_running for container in record.containers):
            lines = [f"The Compose project {record.project} is as it was."]
        for name in names:
            lines.append(f"The new tasks' copy is kept; to delete it: swarmpy volume rm --node {node} {name}")
        try:
            await client.adoptions.remove(record)
            networks = await list_stack_networks(client, record.id)
            await remove_objects(self._listener, client, networks, await list_stack_data(client, record.id))
        except SwarmError as error:
            lines.append(f"The swarm still has a record of the attempt: {error.message}")
        return "\n".join(lines)

    async def _remove_services(self, stack: str) -> list[str]:
        """Remove a stack's services, wait for their tasks to stop, and return the services that may have served."""
        client = self._client
        services = await list_stack_services(client, stack)
        if not services:
            return []
        selection = TaskFilter(service_ids=tuple(service.id for service in services))
        last = await client.tasks.list(selection)
        published_first = sorted(services, key=lambda service: not (service.spec.endpoint.ports or service.spec.routes))

        async def remove() -> None:
            for service in published_first:
                self._listener.echo(f"Removing service {service.name}")
                await client.services.remove(service.id)
            await tasks_gone(client, selection.service_ids)

        grace_period_s = max(service.spec.task.container.stop_grace_period_s for service in services)
        limit_s = 4 * STOP_MARGIN_S + grace_period_s
        try:
            async with asyncio.timeout(limit_s):
                await (remove() if self._seen is None else race(remove(), self.watch_tasks()))
        except TimeoutError:
            raise precondition(
                f"the new tasks have not stopped within {limit_s:.0f} s: see `swarmpy node ls`"
            ) from None
        return [service.name for service in services if self._may_have_served(service, last)]

    def _may_have_served(self, service: Service, last: Sequence[Task]) -> bool:
        own = [task for task in last if task.service_id == service.id]
        return self._seen is None or may_have_served(service.spec, [*self._seen[service.id], *own], own)
