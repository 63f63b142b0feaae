"""DNS queries to a task's name server, relayed through the task's worker."""

from __future__ import annotations

import asyncio
from typing import Final

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.model.states import enum_name
from swarmpy.model.workload.task import Task
from swarmpy.util.ids import RandomBytes, new_id

QUERY_TIMEOUT_S: Final = 8.0


class DnsQueryRelay:
    """Passes DNS queries on to the nodes of tasks."""

    def __init__(self, dispatcher: Dispatcher, store: Store, random_bytes: RandomBytes) -> None:
        self._dispatcher = dispatcher
        self._store = store
        self._random_bytes = random_bytes

    async def query(self, task: Task, query: bytes) -> tuple[bytes, str]:
        """Return the response of a task's DNS server, and that server's `host:port`.

        Raises:
            SwarmError: FAILED_PRECONDITION, the task is not running; UNAVAILABLE, its node or DNS server does not
                respond.
        """
        if not task.occupies_node:
            raise precondition(f"task {task.id} is {enum_name(task.state)}: only a running task can make DNS queries")
        node = self._store.view().get(NODES, task.node_id)
        name = task.node_id if node is None else node.name
        if node is not None and node.outdated_message:
            raise precondition(node.outdated_message)
        session = self._dispatcher.get_session(task.node_id)
        if session is None:
            raise _unavailable_error(f"node {name} is not connected, so the query cannot be sent")
        request = pb.NameQuestion(id=new_id(self._random_bytes), task_id=task.id, query=query)
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                response = await session.query_dns(request)
        except TimeoutError as error:
            message = f"node {name} did not respond within {QUERY_TIMEOUT_S:g} s: it may be busy; try again"
            raise _unavailable_error(message) from error
        if response.problem:
            raise _unavailable_error(f"on node {name} {response.problem}")
        return response.answer, response.server


def _unavailable_error(message: str) -> SwarmError:
    return SwarmError(Code.UNAVAILABLE, message, retryable=False)
