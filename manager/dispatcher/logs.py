"""Log subscriptions: fans a request out to the workers that run the tasks and collects their output."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from swarmpy.api.v1 import control_pb2
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.log_requests import SessionLogRequests
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.tables import NODES
from swarmpy.model.logs.position import START_OF_LOG, LogCursor
from swarmpy.model.logs.search import LogQuery, LogSelector
from swarmpy.util.ids import RandomBytes, new_id

MAX_QUEUED_CHUNKS: Final = 64
READER_TIMEOUT_S: Final = 2.0
STALLED_READER_TIMEOUT_S: Final = 0.1
"""How long to wait for a log client that has stalled before.

It is short because such a client is probably a pager, and the wait blocks all other messages from the node.
"""


class ClientLogSubscription:
    """One client's subscription to the logs of tasks on any number of nodes.

    When a stalled reader catches up, each paused node is asked to resume after the last line received from it. In
    follow mode, the same happens when a node reconnects.
    """

    def __init__(
        self,
        request: control_pb2.LogsRequest,
        dispatcher: Dispatcher,
        name: Callable[[ClientLogSubscription], str],
        query: LogQuery | None = None,
    ) -> None:
        """
        Args:
            name: returns a new subscription id, by which chunks are routed here.
            query: the search (pattern, stream and context) with which the nodes filter lines. The caller must not add
                nodes that would ignore a pattern.
        """
        self._client_request = request
        self._dispatcher = dispatcher
        self._new_id = name
        self._query = query or LogQuery(LogSelector())
        self._follow = request.follow
        self._chunks: asyncio.Queue[tuple[str, pb.LogChunk]] = asyncio.Queue(MAX_QUEUED_CHUNKS)
        self._pending_problems: deque[str] = deque()  # problem messages that did not fit in the queue
        self._positions: dict[
            str, dict[str, LogCursor]
        ] = {}  # the log position of each requested task, by node and task
        self._pending: dict[
            str, tuple[WorkerSession, str]
        ] = {}  # by node: the session and subscription id of the open request
        self._timeout_s = READER_TIMEOUT_S
        self._stalled: set[str] = set()  # nodes to resume once the queue is empty
        self._disconnected: set[str] = set()  # nodes to resume once they reconnect

    def add(self, tasks_by_node: Mapping[str, Collection[str]], *, whole: bool = False) -> list[str]:
        """Request the logs of each node's tasks; return a message for each node that cannot be asked.

        Args:
            whole: request the logs from the beginning, because the tasks are newer than the request.
        """
        problems = []
        for node_id, task_ids in tasks_by_node.items():
            positions = self._positions.setdefault(node_id, {})
            task_since = self._client_request.task_since
            positions.update(
                (task_id, LogCursor(START_OF_LOG if whole else task_since.get(task_id, 0.0))) for task_id in task_ids
            )
            if (
                node_id not in self._stalled | self._disconnected
            ):  # otherwise the logs are requested when the node is resumed
                problems += self._subscribe(node_id, task_ids)
        return problems

    def resume_reconnected(self) -> None:
        """Resume the logs of nodes that have reconnected."""
        for node_id in [node_id for node_id in self._disconnected if self._dispatcher.get_session(node_id) is not None]:
            self._disconnected.discard(node_id)
            self._resume(node_id)

    def stop_following(self) -> None:
        """Ask every node once more, for the lines up to the present end of each log.

        Waiting for each node's `done` message is not enough. That message may predate a task that was added later, and
        it never comes for a task that was removed before it could start.
        """
        self._follow = False
        self.cancel()
        self._disconnected.clear()
        self._stalled.update(self._positions)

    async def next(self) -> tuple[str, pb.LogChunk] | None:
        """Return the next chunk and its node, or None once every node is done."""
        while True:
            if self._chunks.empty():
                while self._stalled:
                    self._resume(self._stalled.pop())
                if self._pending_problems:
                    return "", pb.LogChunk(problem=self._pending_problems.popleft())
                if not self._pending:
                    return None
            node_id, chunk = await self._chunks.get()
            if chunk.done and not self._follow:  # in follow mode, more tasks may have been requested meanwhile
                self._pending.pop(node_id, None)
            if chunk.lines or chunk.problem:
                return node_id, chunk

    async def put_chunk(self, node_id: str, chunk: pb.LogChunk) -> None:
        """Queue a worker's chunk. If the queue stays full, unsubscribe from the node and resume later.

        The timeout is 2 s, and only 0.1 s once the client has stalled before. Waiting here blocks all other messages
        from the worker. The wait must therefore be shorter than the heartbeat timeout, and must not repeat for every
        chunk already in flight.
        """
        pending = self._pending.get(node_id)
        if pending is None or pending[1] != chunk.subscription_id:
            return
        position = self._positions[node_id].get(chunk.lines[0].task_id) if chunk.lines else None
        times = [line.at for line in chunk.lines]
        if position is not None and (known := position.count_duplicates(times)):
            del chunk.lines[:known], times[:known]
        if not (times or chunk.done or chunk.problem):
            return
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._chunks.put((node_id, chunk))
        except TimeoutError:
            self._timeout_s = min(self._timeout_s, STALLED_READER_TIMEOUT_S)
            if self._pending.get(node_id) is pending:
                del self._pending[node_id]
                pending[0].unsubscribe(pending[1])
                self._stalled.add(node_id)
        else:
            if position is not None and times:
                position.advance(times)

    def session_ended(self, session: WorkerSession) -> None:
        """Close the open request of a session that has ended, and report the gap to the reader."""
        node_id = session.node_id
        if node_id not in self._pending or self._pending[node_id][0] is not session:
            return
        del self._pending[node_id]
        if self._follow:
            self._disconnected.add(node_id)
        rest = "resume when it reconnects" if self._follow else "end here"
        problem = f"node {node_id} was disconnected: its logs {rest}"
        if self._chunks.full():
            self._pending_problems.append(problem)
        else:
            self._chunks.put_nowait((node_id, pb.LogChunk(problem=problem)))

    def cancel(self) -> None:
        """Unsubscribe from all nodes."""
        for session, name in self._pending.values():
            session.unsubscribe(name)
        self._pending.clear()

    def _resume(self, node_id: str) -> None:
        positions = self._positions[node_id]
        for position in positions.values():
            position.prepare_replay()
        self._pending_problems.extend(self._subscribe(node_id, positions))

    def _subscribe(self, node_id: str, task_ids: Collection[str]) -> list[str]:
        """Request the logs of tasks from a node; return a problem message if that fails."""
        session = self._dispatcher.get_session(node_id)
        if session is None:
            if self._follow:
                self._disconnected.add(node_id)
                row = self._dispatcher.view.get(NODES, node_id)
                # A ready node without a session is about to reconnect, as all nodes do after a leader election.
                if row is not None and row.is_ready:
                    return []
            suffix = " until it reconnects" if self._follow else ""
            return [f"node {node_id} is not connected: the logs of its {len(task_ids)} task(s) are missing{suffix}"]
        pending = self._pending.get(node_id) or (session, self._new_id(self))
        try:
            session.subscribe(self._build_request(pending[1], sorted(task_ids), self._positions[node_id]))
        except SwarmError as error:
            return [error.message]
        self._pending[node_id] = pending
        return []

    def _build_request(
        self, name: str, task_ids: Collection[str], positions: Mapping[str, LogCursor]
    ) -> pb.LogSubscription:
        request, query = self._client_request, self._query
        return pb.LogSubscription(
            id=name,
            task_ids=task_ids,
            follow=self._follow,
            tail=request.tail if request.HasField("tail") else None,
            since=request.since,
            until=request.until,
            task_since=[positions[task_id].since for task_id in task_ids],
            grep=query.grep,
            stderr_only=query.stderr_only,
            context=msgspec.msgpack.encode(query.context) if query.context else b"",
        )


class LogBroker:
    """Routes log chunks to their `ClientLogSubscription` by subscription id."""

    def __init__(self, dispatcher: Dispatcher, random_bytes: RandomBytes) -> None:
        self._dispatcher = dispatcher
        self._random_bytes = random_bytes
        self._subscriptions: dict[str, ClientLogSubscription] = {}

    @asynccontextmanager
    async def subscribe(
        self, request: control_pb2.LogsRequest, query: LogQuery | None = None
    ) -> AsyncIterator[ClientLogSubscription]:
        """Open a subscription with no nodes yet; the workers are told to stop when the block ends."""
        subscription = ClientLogSubscription(request, self._dispatcher, self._register, query)
        try:
            yield subscription
        finally:
            self._subscriptions = {
                name: reader for name, reader in self._subscriptions.items() if reader is not subscription
            }
            subscription.cancel()

    def requests(self, node_id: str) -> SessionLogRequests | None:
        """Return the searches and purges of a node's session, or None if it is not connected."""
        session = self._dispatcher.get_session(node_id)
        return None if session is None else session.log_requests

    def _register(self, reader: ClientLogSubscription) -> str:
        name = new_id(self._random_bytes)
        self._subscriptions[name] = reader
        return name

    async def put_chunk(self, node_id: str, chunk: pb.LogChunk) -> None:
        """Pass a worker's chunk to its subscription, if that is still open."""
        subscription = self._subscriptions.get(chunk.subscription_id)
        if subscription is not None:
            await subscription.put_chunk(node_id, chunk)

    def session_ended(self, session: WorkerSession) -> None:
        """Notify every subscription that a session has ended."""
        for subscription in set(self._subscriptions.values()):
            subscription.session_ended(session)
