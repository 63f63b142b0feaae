"""Detection and refusal of a second machine with a node's identity. `swarmpy/model/cluster/clones.py` has the rule.

A message can arrive after its sender has rebooted. A machine therefore counts as heard after another only if it has
replied to a probe that was sent after the other was heard.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, NoReturn

import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError, node_removed
from swarmpy.manager.dispatcher.handshake import Handshake
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.clones import find_clone, is_known_clone, is_refused, with_clone, without_current_machine
from swarmpy.model.cluster.node import CloneState, Node, NodeClone
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import sanitize_text
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock, wait_with_timeout

MAX_PROBE_WAIT_S: Final = 4.0
"""How long a new boot waits for the node's open session to reply. That session is usually dead."""
HANDOVER_S: Final = 6.0
"""How long a kept clone waits after another machine last ran tasks. A refused worker reports at least every 4 s."""
_MAX_TEXT_LENGTH: Final = 64
_log: Final = structlog.get_logger()


class LeaderMachine(NamedTuple):
    """The node and the boot on which this manager runs."""

    node_id: str
    boot_id: str


class CloneGuard:
    """Decides whether a hello comes from the machine that serves as its node."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        get_session: Callable[[str], WorkerSession | None],
        leader: LeaderMachine | None,
    ) -> None:
        self._store, self._clock, self._get_session, self._leader = store, clock, get_session, leader
        self._stopping_s: dict[str, float] = {}  # by node: when a refused machine last reported a running task

    async def admit(self, handshake: Handshake) -> None:
        """Return if the machine may open a session. If it is the earlier of two, the later one is now refused.

        Raises:
            SwarmError: UNAVAILABLE with the reason NODE_CLONED, the machine is refused.
        """
        view, hello = self._store.view(), handshake.hello
        node = view.get(NODES, handshake.node_id)
        if node is None or not hello.answers_probes:  # an outdated node cannot be probed, and must still get a session
            return
        machine_id = hello.clone_id or hello.boot_id
        known = find_clone(node, machine_id)
        if is_refused(node, machine_id) or (hello.clone_id and known is None):
            await self._refuse(handshake, node, machine_id)
        if hello.clone_id and self._is_handing_over(node):
            message = f"this machine becomes node {node.name} once the other one has stopped its tasks"
            raise SwarmError(Code.UNAVAILABLE, message, reason=Reason.NODE_CLONED)
        if node.boot_id and hello.boot_id in node.former_boot_ids:
            await handshake.probe(pb.Probe())
            await self._change(node.id, partial(_suspect_later_boot, hello.boot_id, self._clock.now()))
            _log.warning("earlier_boot_returned", node=node.id, kept=hello.addr, displaced=node.addr)
        elif self.is_clone_of_leader(handshake) or await self._is_other_boot_alive(node, hello.boot_id):
            await handshake.probe(pb.Probe())
            await self._refuse(handshake, node, hello.boot_id)

    def is_clone_of_leader(self, handshake: Handshake) -> bool:
        """Return whether a hello has this manager's node and another boot. Its own worker need not have connected."""
        leader, node = self._leader, self._store.view().get(NODES, handshake.node_id)
        if leader is None or node is None or leader.node_id != node.id or is_refused(node, leader.boot_id):
            return False
        return leader.boot_id != handshake.hello.boot_id and not handshake.hello.has_newer_root

    async def _is_other_boot_alive(self, node: Node, boot_id: str) -> bool:
        session = self._get_session(node.id)
        if session is None or session.boot_id == boot_id or is_refused(node, session.boot_id):
            return False
        wait_s = min(MAX_PROBE_WAIT_S, session.alive_until_s - self._clock.monotonic())
        if wait_s <= 0:
            return False
        with session.probe() as replied:
            await wait_with_timeout(self._clock, wait_s, replied.wait())
            return replied.is_set()

    def _is_handing_over(self, node: Node) -> bool:
        now, rejected = self._clock.now(), (clone for clone in node.clones if clone.state is CloneState.REJECTED)
        stopping_s = self._stopping_s.get(node.id)
        is_stopping = stopping_s is not None and self._clock.monotonic() - stopping_s < HANDOVER_S
        return is_stopping or any(0 <= now - clone.since < HANDOVER_S for clone in rejected)

    async def _refuse(self, handshake: Handshake, node: Node, machine_id: str) -> NoReturn:
        hello = handshake.hello
        if any(TaskState.STARTING <= report.status.state <= TaskState.RUNNING for report in hello.reports):
            self._stopping_s[node.id] = self._clock.monotonic()
        machine_id, addr = (sanitize_text(text[:_MAX_TEXT_LENGTH]) for text in (machine_id, hello.addr))
        if not is_known_clone(node, machine_id):
            _log.warning("node_cloned", node=node.id, kept=node.addr, refused=addr)
        await self._change(node.id, partial(_record, NodeClone(machine_id, addr, self._clock.now())))
        await handshake.refuse(pb.Refusal(clone_id=machine_id), refused_error(node))

    async def _change(self, node_id: str, change: Callable[[Node], Node]) -> None:
        def write(tx: Transaction) -> None:
            if (node := tx.get(NODES, node_id)) is None:
                raise node_removed()
            if (changed := change(node)) != node:
                tx.update(NODES, changed)

        await self._store.update(write)


def refused_error(node: Node) -> SwarmError:
    message = f"another machine is connected as this node, {node.name}: see `swarmpy alert issues` on a manager"
    return SwarmError(Code.UNAVAILABLE, message, reason=Reason.NODE_CLONED)


def _record(clone: NodeClone, node: Node) -> Node:
    return node if is_known_clone(node, clone.id) else with_clone(node, clone)


def _suspect_later_boot(earlier_boot_id: str, now: float, node: Node) -> Node:
    is_earlier = earlier_boot_id in node.former_boot_ids  # another hello may have settled it during the probe
    return without_current_machine(node, CloneState.SUSPECTED, now) if is_earlier else node
