"""The leader's merge of the nodes' search results, with nodes that fail."""

from __future__ import annotations

from contextlib import ExitStack

import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.api.log_results import NodeResult, last_entries, merge
from swarmpy.manager.dispatcher.log_requests import SessionLogRequests
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.logs.search import FoundLine, LoggedTask, LogPage
from swarmpy.model.states import NodeState
from tests.support.clock import FakeClock

DONE = pb.LogReply(done=True)


def page(*times):
    lines = [FoundLine(at, "t", False, b"line\n") for at in times]
    return pb.LogReply(page=msgspec.msgpack.encode(LogPage(lines, {"t": LoggedTask("t", node_id="claimed")})))


class ScriptedNode:
    """Sends one of `replies` for each step, and then nothing."""

    def __init__(self, name, *replies, state=NodeState.READY, release=LAST_RELEASE):
        self.row = Node(id=name, state=state, description=NodeDescription(engine_version=release))
        self.replies = list(replies)
        self.requests = SessionLogRequests(self._respond)
        self.is_cancelled = False

    def _respond(self):
        for message in self.requests.take_messages():
            self.is_cancelled = message.log_request.cancel
            if self.replies and not self.is_cancelled:
                reply = pb.LogReply(id=message.log_request.id)
                reply.MergeFrom(self.replies.pop(0))
                self.requests.deliver(reply)


async def start(nodes, clock, stack):
    sessions = {node.row.id: node.requests for node in nodes if node.replies}
    results = [NodeResult(node.row, clock) for node in nodes]
    for result in results:
        await result.start(pb.LogRequest(id="r", search=b"query"), sessions.get, stack)
    return results


async def test_lines_come_in_time_order_and_failed_nodes_are_named():
    clock = FakeClock()
    nodes = [
        ScriptedNode("good", page(1, 4), pb.LogReply(), page(6, 9), DONE),
        ScriptedNode("hangs", page(2, 3, 7)),
        ScriptedNode("corrupt", page(5), pb.LogReply(page=b"\xc1")),
        ScriptedNode("down", state=NodeState.DOWN),
        ScriptedNode("away"),
        ScriptedNode("old", page(8), release="0.7.0"),
    ]

    async def search():
        with ExitStack() as stack:
            results = await start(nodes, clock, stack)
            return results, [(line.at, task.node_id) async for batch in merge(results) for line, task in batch]

    results, lines = await clock.run_until_complete(search())
    assert [at for at, _ in lines] == [1, 2, 3, 4, 5, 6, 7, 9]
    assert {node for _, node in lines} == {"good", "hangs", "corrupt"}
    assert [result.problem.partition(":")[0] for result in results] == [
        "",
        "did not respond within 10 s",
        "sent an invalid reply",
        "is down",
        "is not connected",
        "runs a release that is too old for this swarm",
    ]
    assert nodes[1].is_cancelled


async def test_node_is_at_most_one_page_ahead_of_the_reader():
    node = ScriptedNode("n", *(page(at) for at in range(1, 11)), DONE)
    with ExitStack() as stack:
        batches = merge(await start([node], FakeClock(), stack))
        await anext(batches)
        assert len(node.replies) == 9
        entries, is_cut = await last_entries(batches, 2)
    assert ([line.at for line, _ in entries], is_cut) == ([9, 10], False)
